"""Memory and descriptors stay level while clients fill, churn and empty an instance, three times over.

    SOAK_S=1800 SOAK_MEMORY=8GB SOAK_WORKERS=64 SOAK_CLIENTS=100 pytest --long -s tests/soak

That size needs about 16 GB. Once the memory is full, the clients limit themselves to SOAK_CORES.
"""

import contextlib
import dataclasses
import json
import os
import random
import re
import subprocess
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

import psutil
import pytest

from shmcache.option_values import parse_size
from shmcache.server.common.gather import read_regions
from shmcache.server.supervisor.regions import list_objects
from tests.soak.client import HITS, IS_FULL, PHASES, READS, Plan, habit_of
from tests.support.instance import running_instance
from tests.support.seeds import run_seed

SECONDS = float(os.environ.get("SOAK_S", 54))
MEMORY_BYTES = parse_size(os.environ.get("SOAK_MEMORY", "256MB"))
WORKERS = int(os.environ.get("SOAK_WORKERS", 2))
CLIENTS = int(os.environ.get("SOAK_CLIENTS", 9))
CORES = float(os.environ.get("SOAK_CORES", 0.5))
"""Of all clients. The server takes about as much again."""
CYCLES = 3
PHASE_S = SECONDS / CYCLES / len(PHASES)
RELEASE_S = 20
"""A shorter drain may end before free memory goes back to the system."""
SAMPLE_S = min(1.0, PHASE_S / 10)
LEVELS = {"anon MB": (1.1, 16), "tables MB": (1.2, 2), "fds": (1.1, 16)}
"""The peak of the last cycle may be this factor and this amount above that of the cycle before."""
COLUMNS = [f"{side} {what}" for what in LEVELS for side in ("server", "client")]


def footprint(side: str, pids: list[int]) -> Counter:
    found = Counter()
    for pid in pids:
        # A client may just have been killed.
        with contextlib.suppress(OSError, TypeError):
            status = Path(f"/proc/{pid}/status").read_text()
            for what, field in (("anon MB", "RssAnon"), ("tables MB", "VmPTE")):
                found[f"{side} {what}"] += int(re.search(rf"{field}:\s*(\d+)", status)[1]) / 1024
            found[f"{side} fds"] += len(os.listdir(f"/proc/{pid}/fd"))
    return found


class Soak:
    def __init__(self, instance) -> None:
        self._instance, self._pids = instance, [instance.pid, *instance.child_pids()]
        path = instance.folder / "counters"
        path.write_bytes(bytes(32 * CLIENTS))
        hot_bytes = min(3 * MEMORY_BYTES // WORKERS, MEMORY_BYTES * 3 // 4)
        self._plan = Plan(
            instance.url,
            instance.resp_port,
            str(path),
            CLIENTS,
            time.time(),
            PHASE_S,
            hot_bytes,
            CORES / CLIENTS,
        )
        self.rows = self._plan.rows()
        self._clients = [self._start(slot) for slot in range(CLIENTS)]
        self.peaks: dict[tuple[int, str], Counter] = defaultdict(Counter)
        self.ends: dict[tuple[int, str], float] = {}
        """The memory taken at the end of each phase, as a share of the limit."""

    def _start(self, slot: int) -> subprocess.Popen:
        words = ["-m", "tests.soak.client", json.dumps(dataclasses.asdict(self._plan)), str(slot)]
        return subprocess.Popen([sys.executable, *words], cwd=Path(__file__).parents[2])

    def run(self) -> None:
        victims = [slot for slot in range(CLIENTS) if habit_of(slot) == "is killed"]
        chance = random.Random(run_seed())
        kill_at, before = time.time() + PHASE_S, (0, "fill")
        print(
            "\ncycle phase",
            *(f"{name:>8}" for name in ("keys", "taken", "at end", "shard", "cores")),
            end="  ",
        )
        print(*COLUMNS, sep="  ")
        psutil.cpu_percent()
        while before[0] < CYCLES:
            self._sample(before)
            time.sleep(SAMPLE_S)
            if victims and time.time() > kill_at:
                kill_at, slot = time.time() + max(2, PHASE_S / 10), chance.choice(victims)
                self._end(slot)
                self._clients[slot] = self._start(slot)
            ended = {slot: one.returncode for slot, one in enumerate(self._clients) if one.poll() is not None}
            assert not ended, "clients have failed"
            if (step := self._plan.phase_at(time.time())) != before:
                self._show(before)
                before = step
        assert self._pids == [self._instance.pid, *self._instance.child_pids()], (
            "a server process was replaced"
        )

    def _sample(self, step: tuple[int, str]) -> None:
        objects = list_objects(self._instance.name)
        taken = sum(one.allocated_bytes for one in objects if not one.name.endswith(".log")) / MEMORY_BYTES
        figures = read_regions(self._instance.name, WORKERS)
        found = footprint("server", self._pids) + footprint("client", [one.pid for one in self._clients])
        found.update(keys=figures.total("keys"), used=figures.total("used_bytes") / MEMORY_BYTES, taken=taken)
        found["shard"] = (
            max(shard["limit_bytes"] for shard in figures.headers.values()) * WORKERS / MEMORY_BYTES
        )
        self.peaks[step] |= found
        self.ends[step] = taken
        is_full = self.peak("used", step[0]) > 0.95
        for slot in range(CLIENTS):
            self.rows[slot, IS_FULL] = is_full

    def _show(self, step: tuple[int, str]) -> None:
        """Peaks. `taken` is relative to the limit, `shard` is the largest limit in equal shares."""
        peak, cores = self.peaks[step], psutil.cpu_percent() / 100 * psutil.cpu_count()
        shares = (f"{share:8.3f}" for share in (peak["taken"], self.ends[step], peak["shard"], cores))
        print(f"{step[0] + 1:5} {step[1]:5} {peak['keys']:8}", *shares, end="  ")
        print(*(f"{peak[name]:{len(name)}.0f}" for name in COLUMNS), sep="  ", flush=True)

    def peak(self, name: str, cycle: int | None = None) -> float:
        return max(peak[name] for step, peak in self.peaks.items() if cycle in (None, step[0]))

    def _end(self, slot: int) -> None:
        self._clients[slot].kill()
        self._clients[slot].wait()

    def close(self) -> None:
        for slot in range(CLIENTS):
            self._end(slot)


@pytest.mark.long("endurance: three cycles of filling and draining the memory")
@pytest.mark.timeout(SECONDS + 300)
def test_memory_and_descriptors_stay_level():
    options = {"memory": MEMORY_BYTES, "workers": WORKERS, "resp": "127.0.0.1:0", "log_level": "warning"}
    with running_instance(**options) as instance, contextlib.closing(Soak(instance)) as soak:
        soak.run()
        figures = read_regions(instance.name, WORKERS)
    totals = {name: figures.total(name) for name in ("evicted", "expired", "refaults", "released_bytes")}
    reads, hits = (sum(soak.rows[slot, word] for slot in range(CLIENTS)) for word in (READS, HITS))
    print(f"{hits:,} values verified in {reads:,} reads;", totals, instance.log())
    skewed = max(soak.peaks[cycle, "skew"]["shard"] for cycle in range(CYCLES))
    holds = {
        "every client has verified values": all(soak.rows[slot, HITS] for slot in range(CLIENTS)),
        "the memory was full": soak.peak("used") > 0.95 and totals["evicted"] and totals["expired"],
        "memory moved to the busy shard": WORKERS == 1 or skewed > 1,
        "at most 1.05 of the limit was taken": soak.peak("taken") <= 1.05,
    }
    for cycle in range(CYCLES if PHASE_S * 2 / 3 >= RELEASE_S else 0):
        holds[f"memory went back in cycle {cycle + 1}"] = soak.ends[cycle, "drain"] < 0.5
    for name in COLUMNS:
        factor, amount = LEVELS[name.partition(" ")[2]]
        holds[f"{name} stayed level"] = (
            soak.peak(name, CYCLES - 1) <= factor * soak.peak(name, CYCLES - 2) + amount
        )
    assert [claim for claim, is_true in holds.items() if not is_true] == []
