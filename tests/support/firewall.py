"""nftables rules for the packets that reach one host of `hosts.py`."""

import contextlib
import re
import subprocess
import uuid
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from tests.support import netns
from tests.support.programs import program_or_skip

_COMMAND_S_MAX = 20.0


def _nft(namespace: str, script: str) -> str:
    command = [*netns.command_prefix(namespace), program_or_skip("nft"), script]
    return subprocess.run(
        command, stdout=subprocess.PIPE, text=True, check=True, timeout=_COMMAND_S_MAX
    ).stdout


def map_ports(namespace: str, address: str, ports: Mapping[int, int]) -> None:
    """NAT from the outer ports (the keys) to those of `address`, without hairpin. Closes all others."""
    outside = ", ".join(map(str, ports))
    table, host = ("ip6 nat", f"[{address}]") if ":" in address else ("ip nat", address)
    rules = [
        f"add table {table}",
        f"add chain {table} closed {{ type filter hook prerouting priority -150; }}",
        f"add rule {table} closed iifname eth0 ct state new tcp dport != {{ {outside} }} drop",
        f"add chain {table} mapped {{ type nat hook prerouting priority -100; }}",
        *(
            f"add rule {table} mapped tcp dport {outer} dnat to {host}:{inner}"
            for outer, inner in ports.items()
        ),
    ]
    _nft(namespace, "; ".join(rules))


@contextlib.contextmanager
def dropping(namespace: str, match: str) -> Iterator[Callable[[], int]]:
    """Drops the incoming packets that match, such as `tcp dport 7400`. Yields a function that counts them."""
    table = f"inet t{uuid.uuid4().hex[:8]}"

    nft = partial(_nft, namespace)

    def count() -> int:
        return int(re.findall(r"counter packets (\d+)", nft(f"list table {table}"))[0])

    chain = f"add chain {table} incoming {{ type filter hook input priority 0; }}"
    nft(f"add table {table}; {chain}; add rule {table} incoming iifname eth0 {match} counter drop")
    try:
        yield count
    finally:
        nft(f"delete table {table}")
