"""One client process of the soak: `python -m tests.soak.client PLAN SLOT`. A wrong value ends it."""

import json
import mmap
import os
import random
import struct
import sys
import time
import zlib
from dataclasses import dataclass

import redis

import shmcache
from tests.support.seeds import run_seed

PHASES = {
    "fill": (500, 8000),
    "small": (20, 300),
    "large": (20_000, 2_000_000),
    "skew": (2000, 2000),
    "waves": (20, 1200),
    "drain": (20, 1200),
}
"""The sizes of values. Nearly all keys of a cycle expire in the first third of its drain."""
KINDS = ("native", "cache", "redis")
HABITS = ("stays", "reconnects", "is killed")
GROUPS, READS, HITS, IS_FULL = range(4)
"""The words of a slot in the file that all processes share. The test sets IS_FULL for each cycle."""
GROUP_KEYS_MAX, GROUP_BYTES = 200, 256_000
REMEMBERED_GROUPS = 64
TIMEOUT_S = 60
_HEAD = struct.Struct("<IQQI")
"""The key's checksum, version, deadline in ms and length."""
_POOL = random.Random(0).randbytes(3 << 20)


@dataclass(frozen=True)
class Plan:
    url: str
    port: int
    path: str
    clients: int
    began: float
    phase_s: float
    hot_bytes: int
    core_share: float
    """Of each client, once the memory is full."""

    def phase_at(self, now: float) -> tuple[int, str]:
        cycle, number = divmod(int(max(0, now - self.began) / self.phase_s), len(PHASES))
        return cycle, list(PHASES)[number]

    def rows(self) -> memoryview:
        with open(self.path, "r+b") as file:
            return memoryview(mmap.mmap(file.fileno(), 0)).cast("Q", (self.clients, 4))


def kind_of(slot: int) -> str:
    return KINDS[slot % 3]


def habit_of(slot: int) -> str:
    return HABITS[slot // 3 % 3]


def value_of(key: str, version: int, deadline_ms: int, size: int) -> bytes:
    checksum = zlib.crc32(key.encode())
    start = (checksum + version) % (1 << 20)
    return _HEAD.pack(checksum, version, deadline_ms, size) + _POOL[start : start + size]


class Client:
    """It writes groups of keys with one hash tag, and reads keys of all clients that use its encoding."""

    def __init__(self, plan: Plan, slot: int) -> None:
        self._plan, self._slot, self._rows = plan, slot, plan.rows()
        # The replacement of a killed client must not repeat its predecessor's choices.
        self._pick = random.Random(f"{run_seed()} {slot} {self._rows[slot, GROUPS]}")
        self._kind = kind_of(slot)
        self._is_cache = self._kind == "cache"
        self._peers = [
            other for other in range(plan.clients) if (kind_of(other) == "cache") == self._is_cache
        ]
        self._written: dict[str, tuple[int, int]] = {}
        """The version and the number of keys of its latest groups."""
        self._connect()

    def _connect(self) -> None:
        plan = self._plan
        if self._kind == "redis":
            self._client = redis.Redis("127.0.0.1", plan.port, socket_timeout=TIMEOUT_S)
        elif self._is_cache:
            self._client = shmcache.Cache(plan.url, when_down="raise", timeout=TIMEOUT_S)
        else:
            self._client = shmcache.connect(plan.url, timeout=TIMEOUT_S)
        self._reconnect_at = time.time() + plan.phase_s * self._pick.uniform(0.2, 1)

    def run(self) -> None:
        parent, plan = os.getppid(), self._plan
        while os.getppid() == parent:
            cpu_s = time.process_time()
            cycle, phase = plan.phase_at(time.time())
            self._write(cycle, phase)
            self._read(phase)
            if habit_of(self._slot) == "reconnects" and time.time() > self._reconnect_at:
                self._client.close()
                self._connect()
            if phase not in ("fill", "large") or self._rows[self._slot, IS_FULL]:
                time.sleep(min(plan.phase_s / 10, (time.process_time() - cpu_s) / plan.core_share))

    def _group(self, phase: str) -> str:
        pick, slot = self._pick, self._slot
        if phase == "skew":
            groups = max(1, self._plan.hot_bytes // GROUP_BYTES // self._plan.clients)
            return f"{{hot}}{slot}:{pick.randrange(groups)}"
        if self._written and pick.random() < 0.1:
            return pick.choice(list(self._written))
        self._rows[slot, GROUPS] += 1
        return f"{{{slot}:{self._rows[slot, GROUPS]}}}"

    def _deadline(self, cycle: int, phase: str) -> float:
        """0 for a few groups, which leave the memory fragmented when the others have expired."""
        plan, now, wave_s = self._plan, time.time(), self._plan.phase_s / 5
        if phase in ("waves", "drain"):
            return (now // wave_s + 2) * wave_s
        drain = plan.began + ((cycle + 1) * len(PHASES) - 1) * plan.phase_s
        return 0 if self._pick.random() < 0.03 else drain + self._pick.random() * plan.phase_s / 3

    def _write(self, cycle: int, phase: str) -> None:
        group, deadline, version = self._group(phase), self._deadline(cycle, phase), time.time_ns() // 1000
        # `Cache` takes a TTL, so its deadline is not known exactly.
        deadline_ms = 0 if self._is_cache else int(deadline * 1000)
        (least, most), values, total = PHASES[phase], {}, 0
        while total < GROUP_BYTES and len(values) < GROUP_KEYS_MAX:
            key, size = f"{group}:{len(values)}", int(least * (most / least) ** self._pick.random())
            values[key], total = value_of(key, version, deadline_ms, size), total + size
        if self._is_cache:
            self._client.set_many(values, max(0.01, deadline - time.time()) if deadline else None)
        else:
            pipeline = self._client.pipeline(transaction=self._pick.random() < 0.1)
            for key, value in values.items():
                pipeline.set(key, value, pxat=deadline_ms or None)
            pipeline.execute()
        self._written.pop(group, None)
        self._written[group] = version, len(values)
        if len(self._written) > REMEMBERED_GROUPS:
            del self._written[next(iter(self._written))]

    def _read(self, phase: str) -> None:
        pick = self._pick
        group, (version, count) = pick.choice(list(self._written.items()))
        self._check([f"{group}:{number}" for number in pick.sample(range(count), min(count, 20))], version)
        # Each of these keys costs a Redis client a request to another worker.
        others = pick.choices(self._peers, k=4 if self._kind == "redis" else 30)
        groups = [f"{{{slot}:{pick.randint(0, self._rows[slot, GROUPS])}}}" for slot in others]
        self._check([f"{group}:{pick.randrange(8)}" for group in groups])
        if self._is_cache and phase == "large":
            self._verify(f"{group}:0", self._client.view(f"{group}:0"), version, 0)

    def _check(self, keys: list[str], version: int = 0) -> None:
        """A key may be missing. With a `version`, no other one may be found."""
        now_ms = time.time_ns() // 1_000_000
        found = map(self._client.get_many(keys).get, keys) if self._is_cache else self._client.mget(keys)
        for key, value in zip(keys, found, strict=True):
            self._verify(key, value, version, now_ms)

    def _verify(self, key: str, value: bytes | memoryview | None, version: int, now_ms: int) -> None:
        self._rows[self._slot, READS] += 1
        if value is not None:
            self._rows[self._slot, HITS] += 1
            _, found, deadline_ms, size = _HEAD.unpack_from(value)
            assert bytes(value) == value_of(key, found, deadline_ms, size), f"{key} has a wrong value"
            assert version in (0, found), f"{key} has version {found} instead of {version}"
            # The engine's clock is coarse.
            assert not 0 < deadline_ms < now_ms - 100, f"{key} has expired"


if __name__ == "__main__":
    Client(Plan(**json.loads(sys.argv[1])), int(sys.argv[2])).run()
