"""The relays' CPU time under unbatched SETs. A relay's main thread serves all workers of its host."""

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from ...replication import relay_call
from ..common.contest import OURS, Sample, Samples, compare
from ..common.launcher import PeerMissing
from ..common.peers import redis_benchmark
from ..common.results import Row, missing
from ..common.timing import thread_times_ns
from .acknowledged import ReplicaSet, encryption, pair, peer

_WORK: Final = "busiest thread for a SET, 16 workers, encrypted"
_PEER: Final = "redis-server"
_ROUNDS: Final = 5


def _busiest_us(server: ReplicaSet, pids: list[int], requests: int) -> Iterator[Sample]:
    before = [thread_times_ns([pid]) for pid in pids]
    redis_benchmark("-p", server.port, "-t", "set", "-r", 10_000, "-d", 64, "-n", requests)
    for pid, times in zip(pids, before, strict=True):
        spent = [(ns - times.get(one, 0)) / requests / 1000 for one, ns in thread_times_ns([pid]).items()]
        yield Sample(max(spent), sum(spent))


def run(requests: int) -> list[Row]:
    """Against a Redis primary with an AOF and a replica over TLS."""
    options: dict[str, Any] = {"workers": 16, "memory": "256MB", "log_size": "4MB"}
    samples: Samples = {"primary": [], "replica": [], _PEER: []}
    try:
        with contextlib.ExitStack() as stack:
            curve, tls = stack.enter_context(encryption())
            theirs = stack.enter_context(peer(_PEER, tls, appendonly="yes"))
            ours = stack.enter_context(pair(**options, **curve))
            relays = [relay_call(name, "replicas")["process"]["pid"] for name in ours.names]
            for _ in range(_ROUNDS):
                found = (
                    *_busiest_us(ours, relays, requests),
                    *_busiest_us(theirs, [theirs.processes[0].pid], requests),
                )
                for series, sample in zip(samples.values(), found, strict=True):
                    series.append(sample)
    except PeerMissing as reason:
        return [missing(_WORK, _PEER, str(reason))]
    sides = {
        f"{role}'s relay, {_WORK}": {OURS: samples[role], _PEER: samples[_PEER]}
        for role in ("primary", "replica")
    }
    return [row for work, both in sides.items() for row in compare(work, "us", "<= 0.8x peer", both)]
