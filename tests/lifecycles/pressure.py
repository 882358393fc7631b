"""A lifecycle whose memory is short: before each event, ballast of changing sizes evicts and moves memory.

Under a `volatile-` policy only the ballast has TTLs, so all other keys must equal those of Redis. Under the
other policies any key may be missing, so no write depends on what is there.
"""

import time

from shmcache.server.common.gather import read_regions
from tests.lifecycles import workload
from tests.lifecycles.lifecycle import EVENTS, SETTLE_S, Lifecycle, connected
from tests.replication.pairs import wait_caught_up, wait_equal
from tests.support.command_forms import KEYS, command
from tests.support.stories import DATABASES

POLICIES = ("allkeys-density", "volatile-lru", "allkeys-lru", "volatile-ttl")
MEMORY_BYTES = 48 << 20
SIZES = ((20, 200), (200, 1200), (1000, 16_000), (16_000, 300_000), (20, 3_000_000))
BALLAST_KEYS = 20_000
SELECT_BALLAST = ["SELECT", str(DATABASES)]
_TTL_WORDS = {"EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "SETEX", "PSETEX", "EX", "PX", "EXAT", "PXAT"}


def events_under(policy: str) -> list[str]:
    """Without those that count on a refusal, or on counters that may be evicted."""
    return [
        name for name in EVENTS if name != "full_memory" and (name != "switchover" or "volatile" in policy)
    ]


def _without_ttl(pick) -> list[str]:
    words = command(pick)
    return words if _TTL_WORDS.isdisjoint(map(str.upper, words)) else _without_ttl(pick)


def _value(key: str, version: int, size: int) -> str:
    unit = f"{key}={version};"
    return (unit * (size // len(unit) + 1))[:size]


class PressureLifecycle(Lifecycle):
    def __init__(self, seed: int, primary, replica, redis) -> None:
        self._keeps_all = "volatile" in primary.options["policy"]
        self._ballast: dict[str, tuple[int, int] | None] = {}
        """The version and size of each key; None if it was deleted."""
        super().__init__(seed, primary, replica, redis)

    def step(self, name: str) -> None:
        self._press()
        super().step(name)

    def _press(self) -> None:
        pick, version = self.pick, len(self.story)
        tag, sizes = pick.choice(["", "", "{hot}"]), [pick.choice(SIZES), pick.choice(SIZES[2:])]
        pick.shuffle(sizes)
        afterwards = pick.choice(["full", "full", "deleted", "expired", "halved"])
        self.story.append(f"(ballast{tag} of {sizes}, then {afterwards})")
        with connected(self.primary) as client:
            client.ask(SELECT_BALLAST, ["CONFIG", "SET", "maxmemory", str(MEMORY_BYTES)])
            for least, most in sizes:
                keys, left = [f"{tag}ballast:{n}" for n in range(BALLAST_KEYS)], MEMORY_BYTES * 3 // 4
                pick.shuffle(keys)
                while keys and left > 0:
                    packet = []
                    for key in (keys.pop() for _ in range(min(len(keys), 1 + 200_000 // most))):
                        self._ballast[key] = version, (size := int(least * (most / least) ** pick.random()))
                        packet.append(["SET", key, _value(key, version, size), "EX", "100000"])
                        left -= size
                    assert set(client.ask(*packet)) == {"+OK"}
            self._count_figures()
            keys = pick.sample(list(self._ballast), len(self._ballast) * 9 // 10)
            if afterwards == "halved":
                assert client.ask(["CONFIG", "SET", "maxmemory", str(MEMORY_BYTES // 2)]) == ["+OK"]
            elif afterwards != "full":
                for start in range(0, len(keys), 1000):
                    words = ("DEL",) if afterwards == "deleted" else ("PEXPIRE", "1")
                    client.ask(*([words[0], key, *words[1:]] for key in keys[start : start + 1000]))
                self._ballast |= dict.fromkeys(keys)

    def _count_figures(self) -> None:
        shards = read_regions(self.primary.name, self.primary.options["workers"]).headers.values()
        self.counts["seen evicting"] += any(shard["evicted"] for shard in shards)
        self.counts["seen releasing"] += any(shard["released_bytes"] for shard in shards)
        self.counts["seen lending"] += any(shard["limit_bytes"] > shard["memory_bytes"] for shard in shards)

    def _write(self) -> None:
        pick = self.pick
        if self._keeps_all:
            return self._both(*workload.packets(pick, pick.randint(10, 30), _without_ttl))
        for kind in pick.choices("slhuz", k=20):
            key = pick.choice(KEYS[kind])
            self._both([["SELECT", "0"], ["DEL", key], *workload.large(pick, kind, key)])

    def _check(self) -> None:
        self._check_ballast(self.primary)
        wait_caught_up(self.replica, SETTLE_S)
        # A collection that is removed during a full sync may leave subkeys on the replica for an hour.
        wait_equal(self.primary, self.replica, seconds=SETTLE_S, keys_only=True)
        self._check_ballast(self.replica)
        if self._keeps_all:
            return super()._check()
        expected = workload.state(self.redis)
        for node in (self.primary, self.replica):
            # A key may be evicted between the commands that read it.
            until = time.monotonic() + SETTLE_S
            while wrong := self._wrong_keys(node, expected):
                assert time.monotonic() < until, "\n".join(wrong[:5])
                time.sleep(0.2)

    def _wrong_keys(self, node, expected: dict) -> list[str]:
        with connected(node) as client:
            found = {key: one for key, one in workload.state(client).items() if key[1] != workload.SIZE[1]}
        self.counts["keys compared"] += len(found)
        return workload.differences({key: expected[key] for key in found.keys() & expected.keys()}, found)

    def _check_ballast(self, node) -> None:
        keys = list(self._ballast)
        with connected(node) as client:
            client.ask(SELECT_BALLAST)
            for start in range(0, len(keys), 500):
                some = keys[start : start + 500]
                for key, found in zip(some, client.ask(["MGET", *some])[0][1:], strict=True):
                    if found != "$-1":
                        written = self._ballast[key]
                        is_right = written is not None and found == _value(key, *written).encode()
                        assert is_right, f"{key}: expected {written}, found {found[:60]}, {len(found)} bytes"
                        self.counts["ballast compared"] += 1
