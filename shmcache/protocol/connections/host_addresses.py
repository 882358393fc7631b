"""The IP addresses of host names, for the whole process. Only a background thread asks the resolver.

The system's resolver has no timeout that a caller can set, and takes 10 s or more when DNS is down. ZeroMQ
would call it in the I/O thread that all its sockets share. So connections are made to addresses from here: a
fresh answer if DNS is quick, and otherwise the last known one.
"""

import socket
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from ...limits import DNS_LOOKUPS_MAX, DNS_NAMES_MAX, DNS_PREFETCH_S, DNS_QUICK_S, DNS_REPEAT_S
from .. import forks
from ..threads import Latch, exclusive, start_sole

Addresses = tuple[str, ...]
"""In the order of `preferred`."""
_LOOPBACK: Final = ("127.0.0.1", "::1")
_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)


class Unresolved(OSError):
    """No address of a name is known. `strerror` says why."""


def _has_route(ip: str) -> bool:
    """Connecting a datagram socket only consults the routing table."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            return probe.connect_ex((ip, 1)) == 0
    except OSError:
        return False


def preferred(addresses: Iterable[str]) -> Addresses:
    """IPv4 first, as servers that listen at a name choose it, unless this host has a route to IPv6 only."""
    ips = dict.fromkeys(addresses)
    v4, v6 = [ip for ip in ips if ":" not in ip], [ip for ip in ips if ":" in ip]
    is_v6_only = v4 and v6 and not any(map(_has_route, v4)) and any(map(_has_route, v6))
    return (*v6, *v4) if is_v6_only else (*v4, *v6)


@dataclass(slots=True)
class _Name:
    addresses: Addresses = ()
    error: str = ""
    """Why the latest lookup has failed."""
    lookup: Latch | None = None
    """Of the running lookup; it is set at the end."""
    ended_at: float = -inf
    is_slow: bool = False
    """Whether the latest lookup took longer than DNS_QUICK_S."""


class _Cache:
    def __init__(self) -> None:
        self.names: dict[str, _Name] = {}
        self.fallback: Callable[[str], Sequence[str]] = lambda _host: ()
        self._lock = threading.RLock()
        self._running: dict[str, threading.Thread] = {}

    def after_fork(self) -> None:
        """The threads are gone, and one of them may have held the lock."""
        self._lock, self._running = threading.RLock(), {}
        for name in self.names.values():
            name.lookup = None

    @exclusive
    def refresh(self, host: str, age_s: float) -> tuple[_Name, bool]:
        """Starts a lookup, unless one runs or has ended within `age_s`. Also returns whether it did."""
        if host not in self.names and len(self.names) >= DNS_NAMES_MAX:
            del self.names[next(iter(self.names))]
        name = self.names.setdefault(host, _Name())
        if (
            host in self._running
            or time.monotonic() - name.ended_at < age_s
            or len(self._running) >= DNS_LOOKUPS_MAX
        ):
            return name, False
        done = name.lookup = Latch()
        thread = threading.Thread(target=self._run, args=(host, name, done), name="resolve", daemon=True)
        if not start_sole(thread, self._running, host):
            name.error = "cannot start a thread"
            self._end(host, name, done)
        return name, True

    def _run(self, host: str, name: _Name, done: Latch) -> None:
        began = time.monotonic()
        try:
            found = [str(one[4][0]) for one in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
            name.addresses, name.error = preferred(found), ""
        except (OSError, ValueError) as error:
            name.error = getattr(error, "strerror", None) or str(error)
            if getattr(error, "errno", None) in _NO_SUCH_NAME:
                # DNS works. The former address may belong to another server by now.
                name.addresses = ()
        finally:
            name.is_slow = time.monotonic() - began > DNS_QUICK_S
            self._end(host, name, done)

    @exclusive
    def _end(self, host: str, name: _Name, done: Latch) -> None:
        name.lookup, name.ended_at = None, time.monotonic()
        self._running.pop(host, None)
        done.set()


_cache: Final = _Cache()
forks.after_fork(_cache.after_fork)


def host_of(endpoint: str) -> str:
    """`HOST` of `tcp://HOST:PORT`, without the brackets of IPv6."""
    return endpoint.removeprefix("tcp://").rpartition(":")[0].strip("[]")


def host_and_port(host: str, port: int) -> str:
    """`HOST:PORT`, with brackets for IPv6. An IPv4 peer of a socket at `::` gets its IPv4 address."""
    host = host.strip("[]")
    if "." in host:
        host = host.removeprefix("::ffff:")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def hosts_of(endpoints: Iterable[str]) -> list[str]:
    return [host_of(endpoint) for endpoint in endpoints if endpoint.startswith("tcp://")]


def _fixed(host: str) -> Addresses:
    """Empty if the host needs a lookup."""
    if host == "localhost":
        return _LOOPBACK
    return (host,) if ":" in host or host.replace(".", "").isdecimal() else ()


def addresses_of(host: str, timeout_s: float = DNS_QUICK_S) -> Addresses:
    """Looks the name up again, for a new connection. Raises Unresolved.

    If an address is known, it waits DNS_QUICK_S at most, and not at all once DNS has been slower than that.
    Otherwise it waits up to `timeout_s`. The default waits once for each lookup, so loops may use it.
    """
    if fixed := _fixed(host):
        return fixed
    name, is_new = _cache.refresh(host, DNS_REPEAT_S)
    lookup = name.lookup
    if lookup is not None and is_new and not name.is_slow:
        lookup.wait(min(timeout_s, DNS_QUICK_S))
    if found := name.addresses or preferred(_cache.fallback(host)):
        return found
    if lookup is not None and timeout_s > DNS_QUICK_S:
        lookup.wait(timeout_s - DNS_QUICK_S)
    if found := name.addresses:
        return found
    raise Unresolved(0, f"cannot resolve {host}: {name.error or 'DNS has not answered in time'}")


def prefetch(hosts: Iterable[str]) -> dict[str, Addresses]:
    """Keeps addresses ready for a failover during a DNS outage. Returns the known ones, and never waits."""
    names = {host: _cache.refresh(host, DNS_PREFETCH_S)[0] for host in hosts if host and not _fixed(host)}
    return {host: name.addresses for host, name in names.items() if name.addresses}


def set_fallback(addresses: Callable[[str], Sequence[str]]) -> None:
    """Where to find the addresses of a name that this process has none for."""
    _cache.fallback = addresses


def resolved(endpoint: str, timeout_s: float = DNS_QUICK_S) -> list[str]:
    """The endpoint with each of its host's addresses, the preferred one first. Raises Unresolved."""
    if not endpoint.startswith("tcp://"):
        return [endpoint]
    port, found = endpoint.rpartition(":")[2], addresses_of(host_of(endpoint), timeout_s)
    return [f"tcp://[{ip}]:{port}" if ":" in ip else f"tcp://{ip}:{port}" for ip in found]
