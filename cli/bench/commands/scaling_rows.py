"""The measurements of `shmcache bench scaling`: CPU time at two sizes, at the Redis port and in Redis."""

import contextlib
import itertools
import re
import resource
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ..common import contest
from ..common.contest import OURS, RunFailed, Server
from ..common.launcher import HOST, PeerMissing
from ..common.peers import library
from ..common.results import Row, missing, number
from .scaling_cases import Case, Command
from .scaling_states import GROUPS, Group, bystander

GROWTH: Final = 10
RATIO_MAX: Final = 15
"""Of a linear cost."""
FLAT_MAX: Final = 2
"""Of a constant or logarithmic cost."""
NOISE_US: Final = 250
"""A smaller increase is no growth: waking the processes varies by this much."""
SLOW_US: Final = 10_000
SLOW_TIMES_REDIS: Final = 5
MISSED: Final = "missed"
_REDIS: Final = contest.PEERS[0]
_SAMPLES_MIN: Final = 2
"""Of a fast command, whose first run meets cold caches."""
_SAMPLES_MAX: Final = 6
"""A miss is measured again, because a busy host can only add CPU time."""
_SAMPLING_US_MAX: Final = 200_000
_TIMEOUT_S: Final = 600.0
_SCRIPT_MS: Final = 60_000
"""The limit is on wall-clock time, which a busy host stretches."""
_SETTLE_S: Final = 0.001
_DRAIN_S: Final = 0.025
"""Longer than a busy worker's pause between two slices of housekeeping, which frees deleted collections."""
_DRAIN_AFTER_US: Final = 5_000
_SETTLES_MAX: Final = 100
_IDLE_SHARE: Final = 0.05
"""Of one core."""
_CONNECTIONS_MAX: Final = 9_000
"""Both servers accept 10,000."""
_BYTES_PER_ELEMENT: Final = 4_000
_FILLER: Final = bytes(1_000)
_FILLERS_MIN: Final = 5_000
"""A full cache has a filler for each element, and at least so many: each worker needs a megabyte."""
_LARGE_FORM: Final = {f"{kind}_compact_bytes": 63 for kind in ("hash", "set", "zset")} | {
    "hash_compact_entries": 128
}
"""With the defaults, the smaller collection of a short run would be compact, and far cheaper."""

_Key = tuple[str, str, bool]
"""The group, the case, and whether it runs in a transaction."""


class _Refused(RunFailed):
    """An error reply."""


@dataclass(frozen=True, slots=True)
class Cost:
    small_us: float
    large_us: float

    @property
    def growth(self) -> float:
        return self.large_us / self.small_us

    @property
    def is_flat(self) -> bool:
        return self.growth <= FLAT_MAX or self.large_us - self.small_us <= NOISE_US


def growth_max(redis: Cost | None) -> float:
    if redis is None:
        return RATIO_MAX
    return FLAT_MAX if redis.is_flat else RATIO_MAX * max(1, redis.growth / GROWTH)


def misses(ours: Cost, redis: Cost | None) -> list[str]:
    grows = not ours.is_flat and ours.growth > growth_max(redis)
    is_slow = redis is not None and ours.large_us > max(SLOW_US, SLOW_TIMES_REDIS * redis.large_us)
    return ["growth"] * grows + ["time"] * is_slow


def run(
    elements: int, worker_counts: Sequence[int], policies: Sequence[str], chosen: dict[str, list[str]]
) -> list[Row]:
    """`chosen` has the cases of each group. A row is a case at its worst, and the worst misses come first."""
    library("hiredis", "hiredis")
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    memory = max(64 << 20, elements * _BYTES_PER_ELEMENT) * max(worker_counts)
    absent, theirs = [], {}
    try:
        with contest.server(_REDIS) as server:
            theirs = dict(_Meter(server, memory, "allkeys-lru", {}).costs(elements, chosen))
    except PeerMissing as reason:
        absent.append(missing("all", _REDIS, str(reason)))
    found: dict[tuple[str, str], list[tuple[str, Cost, Cost | None]]] = {}
    for workers, policy in itertools.product(worker_counts, policies):
        with contest.server(
            OURS, workers=workers, memory=memory, script_time=_SCRIPT_MS, **_LARGE_FORM
        ) as server:
            for key, cost in _Meter(server, memory, policy, theirs).costs(elements, chosen):
                setting = f"{workers} worker(s)" + f", {policy}" * (len(policies) > 1) + ", MULTI" * key[2]
                found.setdefault(key[:2], []).append((setting, cost, theirs.get(key)))
    rows = [_row(*key, results) for key, results in found.items()]
    return sorted(rows, key=lambda row: (not row.note.startswith(MISSED), row.ratio or 0)) + absent


def _row(group: str, name: str, results: list[tuple[str, Cost, Cost | None]]) -> Row:
    missed = [result for result in results if misses(*result[1:])]
    setting, ours, redis = max(
        missed or results, key=lambda one: one[1].large_us if missed else one[1].growth
    )
    note = f"{number(ours.small_us)} and {number(ours.large_us)} us with {setting}"
    if missed:
        note = f"{MISSED} {' and '.join(misses(ours, redis))}: {note}"
        note += "".join(
            f"; {number(cost.large_us)} with {other}" for other, cost, _ in missed if cost is not ours
        )
    return Row(
        name, ours.growth, "ratio", f"<= {growth_max(redis):.0f}", _REDIS if redis else "",
        redis.growth if redis else None, redis.large_us / ours.large_us if redis else None,
        note=note, group=group, cpu_us=ours.large_us, peer_cpu_us=redis.large_us if redis else None,
    )  # fmt: skip


class _Connection(contextlib.closing[socket.socket]):
    """redis-py would add a handshake, and refuse some of the commands."""

    def __init__(self, port: int) -> None:
        self._hiredis = library("hiredis", "hiredis")
        self._socket = socket.create_connection((HOST, port), _TIMEOUT_S)
        self._reader = self._hiredis.Reader()
        super().__init__(self._socket)

    def send(self, commands: list[Command]) -> None:
        self._socket.sendall(b"".join(map(self._hiredis.pack_command, commands)))

    def receive(self, count: int) -> Any:
        """The last of so many replies. Raises _Refused for the first error among them, also inside EXEC's."""
        replies: list[Any] = []
        while len(replies) < count:
            if (reply := self._reader.gets()) is not False:
                replies.append(reply)
            elif received := self._socket.recv(1 << 16):
                self._reader.feed(received)
            else:
                raise RunFailed("the server closed the connection")
        for reply in replies + (replies[-1] if isinstance(replies[-1], list) else []):
            if isinstance(reply, Exception):
                raise _Refused(reply)
        return replies[-1]

    def call(self, *commands: Command) -> Any:
        self.send(list(commands))
        return self.receive(len(commands))


class _Meter:
    """Measures one server. `theirs` has the costs in Redis."""

    def __init__(self, server: Server, memory: int, policy: str, theirs: dict[_Key, Cost]) -> None:
        self._server, self._memory, self._policy, self._theirs = server, memory, policy, theirs
        self._is_ours, self._cpu_us = server.name == OURS, server.cpu_meter()
        self._is_filled = False
        self._sample_began_us = 0.0

    def costs(self, elements: int, chosen: dict[str, list[str]]) -> Iterator[tuple[_Key, Cost]]:
        for title, names in chosen.items():
            group = GROUPS[title]
            size = elements // group.divisor
            size = min(size, _CONNECTIONS_MAX) if group.has_bystanders else size
            keys = [
                (title, name, is_transaction)
                for name in names
                for is_transaction in (False, True)[: 1 + group.cases[name].in_transaction]
                if not (group.cases[name].is_full and self._policy == "noeviction")
            ]
            small = dict(self._at(group, size // GROWTH, keys, {}))
            for key, large_us in self._at(group, size, list(small), small):
                yield key, Cost(small[key], large_us)

    def _at(
        self, group: Group, size: int, keys: list[_Key], small: dict[_Key, float]
    ) -> Iterator[tuple[_Key, float]]:
        """The least CPU time of each case. A case that Redis refuses has none."""
        self._is_filled = False
        with contextlib.ExitStack() as opened:
            for commands in map(bystander, range(size * group.has_bystanders)):
                connection = self._connect(opened)
                connection.send(commands)
                connection.receive(1)
            control = self._connect(opened)
            for key in keys:
                samples: list[float] = []
                try:
                    while self._needs_sample(key, samples, small.get(key)):
                        samples.append(self._sample(control, group, size, group.cases[key[1]], key[2]))
                except _Refused as error:
                    if self._is_ours:
                        raise RunFailed(f"{key[1]} failed: {error}") from None
                else:
                    yield key, min(samples)

    def _needs_sample(self, key: _Key, samples: list[float], small_us: float | None) -> bool:
        if len(samples) < _SAMPLES_MIN and sum(samples) < SLOW_US:
            return True
        if small_us is None or len(samples) == _SAMPLES_MAX or sum(samples) > _SAMPLING_US_MAX:
            return False
        cost = Cost(small_us, min(samples))
        if not self._is_ours:  # noise in Redis would excuse growth here
            return not cost.is_flat and cost.large_us < SLOW_US
        return bool(misses(cost, self._theirs.get(key)))

    def _connect(self, opened: contextlib.ExitStack) -> _Connection:
        connection = _Connection(self._server.port)
        opened.enter_context(connection)
        return connection

    def _sample(
        self, control: _Connection, group: Group, size: int, case: Case, is_transaction: bool
    ) -> float:
        previous_began_us, self._sample_began_us = self._sample_began_us, self._cpu_us()
        if not self._is_filled:
            limits = "CONFIG", "SET", "maxmemory", self._memory, "maxmemory-policy", self._policy
            # An older Redis has no TTLs of fields. It then refuses only the cases that need them.
            with contextlib.suppress(*(() if self._is_ours else (_Refused,))):
                control.call(limits, *group.fill(size))
        self._is_filled = case.keeps_data
        count = group.elements(size)
        if case.is_full:
            fillers = range(max(_FILLERS_MIN, count))
            control.call(*(("SET", f"filler:{at}", _FILLER, "EX", 3600) for at in fillers))
            used = re.findall(rb"used_memory:(\d+)", control.call(("INFO", "memory")))[0]
            control.call(("CONFIG", "SET", "maxmemory", used))
        control.call(("DEL", "tmp"))
        commands = (case.in_redis if case.in_redis and not self._is_ours else case.commands)(count)
        with contextlib.ExitStack() as opened:
            clients = [self._connect(opened) for _ in range(0 if case.is_connecting else case.clients)]
            for client in clients:
                reply = client.call(("PING",), *(one for fill in case.fills for one in fill(count)))
                commands = [tuple(reply if word == "LAST" else word for word in one) for one in commands]
            commands = [("MULTI",), *commands, ("EXEC",)] if is_transaction else commands
            if self._is_ours and self._cpu_us() - previous_began_us > _DRAIN_AFTER_US:
                _settled(self._cpu_us, _DRAIN_S)
            before_us = _settled(self._cpu_us)
            clients = clients or [self._connect(opened) for _ in range(case.clients)]
            for client in clients:
                client.send(commands)
            for client in clients:
                client.receive(len(commands))
            return max(1.0, _settled(self._cpu_us) - before_us)


def _settled(cpu_us: Callable[[], float], pause_s: float = _SETTLE_S) -> float:
    """The CPU time once the server is idle. It may work on after a reply, and its clock lags meanwhile."""
    now_us = cpu_us()
    for _ in range(_SETTLES_MAX):
        time.sleep(pause_s)
        before_us, now_us = now_us, cpu_us()
        if now_us - before_us < _IDLE_SHARE * pause_s * 1e6:
            break
    return now_us
