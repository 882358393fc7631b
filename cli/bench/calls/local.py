"""Reads from shared memory against redis-py over a unix socket, LMDB in /dev/shm and a dict."""

import random
from functools import partial
from typing import Any

import shmcache

from ..common import temporary
from ..common.launcher import PeerMissing
from ..common.peers import lmdb_store, redis_server
from ..common.region import VALUE, engine, fill, key_of, memory_for
from ..common.results import Row, missing
from ..common.samples import IDLE_S
from ..common.timing import clock_overhead_ns, per_call_us, percentiles, single_calls
from ..common.turns import Calls, in_turns

SMALL = 1000
CALLS = 100_000
IDLE_ROUND_S = 0.1
PLAYERS = 100_000


def run(keys: int) -> list[Row]:
    """`keys` is for the reads at random over many keys."""
    few = [key_of(n) for n in range(SMALL)]
    hundred = few[:100]
    rows, idle, board = [], [], []
    with temporary.instance(memory=256 << 20) as name, shmcache.connect(f"shm://{name}") as client:
        client.mset(dict.fromkeys(few, VALUE))
        get, mget = per_call_us(client.get, few), per_call_us(client.mget, [hundred] * 40, 50)
        tail = percentiles(single_calls(client.get, [(few[i % SMALL],) for i in range(CALLS)]), clock_overhead_ns())
        times: dict[str, Any] = {"p50_us": tail.p50_us, "p99_us": tail.p99_us, "p999_us": tail.p999_us}
        try:
            with redis_server() as peer:
                redis = peer.client
                redis.mset(dict.fromkeys(few, VALUE))
                peer_get, peer_mget = per_call_us(redis.get, few, 50), per_call_us(redis.mget, [hundred] * 40, 20)
                gets: Calls = {"shmcache": partial(client.get, few[0]), "redis-py": partial(redis.get, few[0])}
                idle = in_turns("GET after 1 ms idle", "", gets, IDLE_ROUND_S, IDLE_S)
                board = _leaderboard({"shmcache": client, "redis-py": redis}, min(keys, PLAYERS))
            rows.append(Row("GET", get, "us", "<= 0.25, >= 200x", "redis-py", peer_get, peer_get / get, **times))
            rows.append(Row("MGET of 100", mget, "us", ">= 10x", "redis-py", peer_mget, peer_mget / mget))
        except PeerMissing as reason:
            rows += [Row("GET", get, "us", "<= 0.25", **times), missing("GET", "redis-py", str(reason))]
            rows.append(Row("MGET of 100", mget, "us"))
    rows.append(_against("LMDB in /dev/shm", _lmdb_us, few, rows[0].value))
    rows.append(_against("dict", _dict_us, few, rows[0].value))
    return [*rows, *idle, *board, _many(keys)]


def _leaderboard(clients: dict[str, Any], players: int) -> list[Row]:
    scores = {b"player:%d" % number: number * 7919 % players for number in range(players)}
    for client in clients.values():
        client.zadd("board", scores)
    calls: Calls = {name: partial(client.zrevrange, "board", 0, 19, withscores=True) for name, client in clients.items()}
    return in_turns(f"top 20 of a sorted set of {players:,}, with scores", "", calls, IDLE_ROUND_S)


def _against(peer: str, measure: Any, few: list[bytes], ours: float | None) -> Row:
    try:
        theirs = measure(few)
    except PeerMissing as reason:
        return missing("GET", peer, str(reason))
    return Row("GET", ours, "us", "", peer, theirs, theirs / ours if ours else None)


def _dict_us(few: list[bytes]) -> float:
    return per_call_us(dict.fromkeys(few, VALUE).get, few)


def _lmdb_us(few: list[bytes]) -> float:
    with lmdb_store() as store:
        with store.begin(write=True) as writing:
            for key in few:
                writing.put(key, VALUE)
        with store.begin() as reading:
            return per_call_us(reading.get, few)


def _many(keys: int) -> Row:
    """Random keys of many: each read misses the processor's caches, which the few keys above do not."""
    chosen = random.Random(1)
    with engine(memory_for(keys)) as (owner, reader, _):
        fill(owner, keys)
        wanted = [key_of(chosen.randrange(keys)) for _ in range(CALLS)]
        value = per_call_us(reader.get, wanted, CALLS // 20)
        tail = percentiles(single_calls(reader.get, [(key,) for key in wanted]), clock_overhead_ns())
    return Row(f"GET at random among {keys:,} keys", value, "us", "<= 0.6", p50_us=tail.p50_us, p99_us=tail.p99_us, p999_us=tail.p999_us)
