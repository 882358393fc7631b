"""`shmcache bench failover`: the pause when a primary dies or hands over, and the cost of a cluster."""

import contextlib
import os
import random
import signal
import statistics
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from itertools import count, repeat
from typing import Annotated, Any, Final

import typer

import shmcache

from ...common.options import Json
from ..calls.against import interval_row, pin
from ..common.launcher import PeerMissing, wait_for
from ..common.results import Row, chosen_rows, emit, missing
from .failover_servers import Node, etcd_leader, sentinel_set, settled, shmcache_cluster

ROWS: Final = ("death", "etcd", "planned", "rolling", "cost")
_VALUE: Final = bytes(64)
_KEYS: Final = [f"key:{number:012}" for number in range(500)]
_SET: Final = dict.fromkeys("abc", "s0")
_BATCH: Final = 20
_PROBE_PAUSE_S: Final = 0.005
_SENTINEL_TIMEOUT_S: Final = 0.2
_SENTINEL_ROUNDS_MAX: Final = 10


def failover(
    rows: Annotated[str, typer.Option("--rows", help=f"Which of {', '.join(ROWS)} to run.")] = ",".join(ROWS),
    rounds: Annotated[int, typer.Option("--rounds", help="Failovers of each kind.", min=1, max=10_000)] = 10,
    as_json: Json = False,
) -> None:
    """Compare failover pauses with Redis Sentinel, and measure the cost of a cluster. Needs etcd."""
    runs = dict(zip(ROWS, (_deaths, _deaths_with_etcd, _planned, _rolling, _cost), strict=True))
    found: list[Row] = []
    for name in chosen_rows(rows, ROWS):
        try:
            found += runs[name](rounds)
        except PeerMissing as error:
            found.append(missing(name, "etcd", str(error)))
    emit({"benchmark": "failover", "rounds": rounds}, f"failover, {rounds} rounds", found, as_json)


class Writer:
    """Writes in a thread, and keeps when each successful call began and ended."""

    def __init__(self, write: Callable[[], object], errors: type[Exception]) -> None:
        self._write, self._errors = write, errors
        self.calls: list[tuple[float, float]] = []
        self.failures: list[Exception] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        done = threading.Event()

        def work() -> None:
            while not done.wait(_PROBE_PAUSE_S):
                began = time.monotonic()
                try:
                    self._write()
                    self.calls.append((began, time.monotonic()))
                except self._errors as error:
                    self.failures.append(error)

        thread = threading.Thread(target=work)
        thread.start()
        try:
            self.await_write(time.monotonic())
            yield
        finally:
            done.set()
            thread.join()

    def await_write(self, after: float) -> float:
        """Seconds from `after` to the end of the first call that began later."""
        wait_for("a write", lambda: self.calls and self.calls[-1][0] > after)
        return next(ended for began, ended in self.calls if began > after) - after

    def longest_pause(self, after: float) -> float:
        ends = [ended for _, ended in self.calls if ended > after]
        return max(later - earlier for earlier, later in zip([after, *ends], ends, strict=False))


def _pipeline_of(client: Any, *, increments: bool = False) -> Callable[[], object]:
    numbers = count()

    def write() -> object:
        pipeline = client.pipeline(transaction=False)
        for _ in range(_BATCH):
            pipeline.set(_KEYS[next(numbers) % len(_KEYS)], _VALUE)
        # It cannot be repeated, so it shows every lost reply as a failure.
        return (pipeline.incr("count") if increments else pipeline).execute()

    return write


@contextlib.contextmanager
def _writing(nodes: list[Node], *, increments: bool) -> Iterator[Writer]:
    with shmcache.connect("tcp://" + ",".join(node.address for node in nodes)) as client:
        writer = Writer(_pipeline_of(client, increments=increments), shmcache.ShmcacheError)
        with writer.running():
            yield writer


def _death_pauses(rounds: int, *, with_etcd_leader: bool) -> tuple[list[float], str]:
    """The pauses and a note. The dead node returns empty before the next round."""
    pauses = []
    with shmcache_cluster(_SET, 3) as (nodes, members):
        settled(nodes)
        with _writing(nodes, increments=False) as writer:
            for _ in range(rounds):
                primary = settled(nodes)
                leaders = [etcd_leader(members)] if with_etcd_leader else []
                # At any point between two renewals.
                time.sleep(random.uniform(0.25, 0.5))
                for server in (*leaders, primary):
                    server.freeze()
                pauses.append(writer.await_write(time.monotonic()))
                for leader in leaders:
                    leader.end()
                    leader.start()
                primary.end()
                primary.purge()
                primary.start()
    return pauses, f"{len(writer.failures)} failed calls"


def _deaths_with_etcd(rounds: int) -> list[Row]:
    pauses, note = _death_pauses(rounds, with_etcd_leader=True)
    work = "first write after the death of the primary and etcd's leader"
    return [
        Row(f"{work}, median", statistics.median(pauses), "s"),
        Row(f"{work}, slowest", max(pauses), "s", note=note),
    ]


def _deaths(rounds: int) -> list[Row]:
    rows: list[Row] = []
    pauses, note = _death_pauses(rounds, with_etcd_leader=False)
    for name in ("redis-server", "valkey-server"):
        try:
            theirs = [_sentinel_death(name) for _ in range(min(rounds, _SENTINEL_ROUNDS_MAX))]
        except PeerMissing as error:
            theirs = []
            rows.append(missing("first write after the primary's death", name, str(error)))
        for what, summary in (("median", statistics.median), ("slowest", max)):
            ours, peer = summary(pauses), summary(theirs) if theirs else None
            work, ratio = f"first write after the primary's death, {what}", peer and round(peer / ours, 2)
            if theirs or name == "redis-server":
                rows.append(Row(work, ours, "s", "", f"{name} with Sentinel", peer, ratio, note=note))
    return rows


def _sentinel_death(name: str) -> float:
    from redis import RedisError, Sentinel
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    options: dict[str, Any] = {"socket_timeout": _SENTINEL_TIMEOUT_S, "retry": Retry(NoBackoff(), 0)}
    with sentinel_set(name) as (primary, addresses):
        sentinel: Any = Sentinel
        with sentinel(addresses, **options).master_for("s0") as client:
            writer = Writer(_pipeline_of(client), RedisError)
            with writer.running():
                time.sleep(random.uniform(0.5, 1.5))
                primary.freeze()
                return writer.await_write(time.monotonic())


def _under_load(work: str, rounds: int, change: Callable[[list[Node]], None]) -> list[Row]:
    def full_syncs() -> int:
        return sum(node.output(of_all_starts=True).count("sync started") for node in nodes)

    pauses = []
    with shmcache_cluster(_SET, 3) as (nodes, _):
        settled(nodes)
        before = full_syncs()
        with _writing(nodes, increments=True) as writer:
            for _ in range(rounds):
                began = time.monotonic()
                change(nodes)
                settled(nodes)
                writer.await_write(time.monotonic())
                pauses.append(writer.longest_pause(began))
        note = f"{len(writer.failures)} failed calls, {full_syncs() - before} syncs"
    note += "".join(f"; first: {error!r}" for error in writer.failures[:1])
    return [
        Row(f"{work}: longest pause, median", statistics.median(pauses), "s"),
        Row(f"{work}: longest pause, slowest", max(pauses), "s", note=note),
    ]


def _planned(rounds: int) -> list[Row]:
    def hand_over(nodes: list[Node]) -> None:
        primary = settled(nodes)
        primary.call("hand_over")
        wait_for("the failover", lambda: primary.memory().role != "primary")

    return _under_load("planned failover", rounds, hand_over)


def _rolling(rounds: int) -> list[Row]:
    def restart_each(nodes: list[Node]) -> None:
        for node in nodes:
            node.end(signal.SIGTERM)
            node.start()
            settled(nodes)

    return _under_load("restart of each node in turn", max(1, rounds // 3), restart_each)


def _cost(rounds: int) -> list[Row]:
    """Each round has new servers, whose speeds differ."""
    found = [_cost_once() for _ in range(max(2, rounds))]
    rows = [
        interval_row(f"local {call}", "", "no cluster", [one[call] for one in found])
        for call in ("GET", "SET")
    ]
    return [*rows, _agent_cost(rounds)]


def _cost_once() -> dict[str, tuple[float, float]]:
    """A set of one node against a primary without replicas. Its worker checks the lease like any other.

    Replicas on this host would compete for the cores, and hide a difference of a few percent.
    """
    with shmcache_cluster({"a": "s0"}, 3, workers=1) as ((member,), _), contextlib.ExitStack() as stack:
        plain = stack.enter_context(Node(member.folder, "p", workers=1, relay_listen="tcp://127.0.0.1:0"))
        clients, cores = [], os.sched_getaffinity(0)
        stack.callback(os.sched_setaffinity, 0, cores)
        for node in (member, plain):
            clients.append(stack.enter_context(shmcache.connect(f"shm://{node.name}")))
            os.sched_setaffinity(0, cores)
            pin(0, node.name)
        return {
            "SET": in_turns([(client.set, _KEYS, repeat(_VALUE)) for client in clients]),
            "GET": in_turns([(client.get, _KEYS) for client in clients]),
        }


def _agent_cost(seconds: float) -> Row:
    """Of the primary of three nodes, under load."""
    with shmcache_cluster(_SET, 3) as (nodes, _):
        agent = next(one for one in settled(nodes).processes() if "agent" in " ".join(one.cmdline()))
        with _writing(nodes, increments=False):
            began, used = time.monotonic(), sum(agent.cpu_times()[:2])
            time.sleep(seconds)
            share = 100 * (sum(agent.cpu_times()[:2]) - used) / (time.monotonic() - began)
        return Row("the primary's agent", share, "% of a core", note=f"{agent.memory_info().rss >> 20} MB")


def in_turns(calls: list[tuple[Any, ...]], seconds: float = 1.0) -> tuple[float, float]:
    """Median microseconds per call of each side."""
    times: tuple[list[float], list[float]] = [], []
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        for call, found in zip(calls, times, strict=True):
            for _ in range(5):
                began = time.perf_counter()
                deque(map(*call), 0)
                found.append((time.perf_counter() - began) * 1e6 / len(call[1]))
    return statistics.median(times[0]), statistics.median(times[1])
