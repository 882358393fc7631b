"""Two network namespaces joined by a veth pair, for benchmarks between hosts; without root, twice this host's loopback.

Each host has half of the cores, so that what one does takes no time from the other, as between real hosts.
"""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from ..common.cores import on_cores

_COMMAND_S_MAX = 20.0


@dataclass(frozen=True, slots=True)
class Host:
    """Where a benchmark's server runs: its address, its cores, and the words before a command that put it there."""

    address: str
    cores: frozenset[int]
    prefix: tuple[str, ...] = ()

    def runs_caller(self) -> contextlib.AbstractContextManager[None]:
        """Keep this thread on the host's cores, as a client there would be."""
        return on_cores(self.cores)


@contextlib.contextmanager
def two_hosts() -> Iterator[tuple[Host, Host, str]]:
    """Both hosts, and what joins them, in words. Memory, files and unix sockets are this host's for both."""
    halves = _halves()
    program = shutil.which("taskset")
    kept = [(program, "-c", ",".join(map(str, sorted(cores)))) if program else () for cores in halves]
    ip = shutil.which("ip") if os.geteuid() == 0 else None
    names = [f"shmc-bench-{os.getpid()}-{side}" for side in "ab"]
    try:
        if ip is not None and _join(ip, names):
            hosts = [
                Host(_address(number), cores, (ip, "netns", "exec", name, *words))
                for number, (name, cores, words) in enumerate(zip(names, halves, kept, strict=True), 1)
            ]
            yield hosts[0], hosts[1], "veth pair"
        else:
            yield Host("127.0.0.1", halves[0], kept[0]), Host("127.0.0.1", halves[1], kept[1]), "loopback"
    finally:
        if ip is not None:
            for name in names:
                subprocess.run([ip, "netns", "delete", name], capture_output=True, timeout=_COMMAND_S_MAX, check=False)


def limit_link(host: Host, bytes_per_s: int) -> bool:
    """Limit what this host sends. False without a veth pair, or without `tc`."""
    if "netns" not in host.prefix or (tc := shutil.which("tc")) is None:
        return False
    words = f"qdisc add dev w0 root tbf rate {bytes_per_s}bps burst 32kb latency 50ms".split()
    return not subprocess.run([*host.prefix, tc, *words], capture_output=True, timeout=_COMMAND_S_MAX, check=False).returncode


def _address(number: int) -> str:
    return f"10.213.7.{number}"


def _join(ip: str, names: list[str]) -> bool:
    """Make two namespaces and the veth pair; False in a container without the right to do so."""
    commands = [["netns", "add", name] for name in names]
    commands.append(["-n", names[0], "link", "add", "w0", "type", "veth", "peer", "name", "w0", "netns", names[1]])
    for number, name in enumerate(names, 1):
        commands.append(["-n", name, "address", "add", f"{_address(number)}/30", "dev", "w0"])
        commands += [["-n", name, "link", "set", link, "up"] for link in ("lo", "w0")]
    try:
        for words in commands:
            subprocess.run([ip, *words], check=True, capture_output=True, timeout=_COMMAND_S_MAX)
    except (subprocess.SubprocessError, OSError):
        return False
    return True


def _halves() -> tuple[frozenset[int], frozenset[int]]:
    """This process's cores, divided; all of them twice if there is only one."""
    cores = sorted(os.sched_getaffinity(0))
    middle = len(cores) // 2
    return frozenset(cores[:middle] or cores), frozenset(cores[middle:])
