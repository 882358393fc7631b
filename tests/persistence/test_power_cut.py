"""The real keeper under a power cut after every disk operation.

`durability_oracle.py` says what the next start must find. The last tests break the keeper on purpose.
"""

import itertools
import random
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from shmcache.persistence.appending import Appender
from shmcache.persistence.segments import SegmentWriter
from shmcache.persistence.walking import Walk
from shmcache.protocol.shm.rounds import Rounds
from shmcache.server.keeper.executor import KeeperExecutor
from tests.support.disk_lives import FAULTS, Life
from tests.support.durability_oracle import BrokenPromise
from tests.support.tiers import scaled
from tests.support.torn_disk import Killed, Operation, Picture, TornDisk, materialise

_POLICIES = ("always", "everysec", "no", "off")


@pytest.fixture
def base() -> Iterator[Path]:
    """In memory: the real disk has no part in it."""
    with tempfile.TemporaryDirectory(prefix="shmc-cuts-", dir="/dev/shm") as folder:
        yield Path(folder)


def new_life(
    base: Path, policy: str, seed: int = 1, shards: int = 2, picture: Picture | None = None, **options: Any
) -> closing[Life]:
    materialise(picture or {Path(): None}, base / "data")
    return closing(Life(base / "data", seed, policy, shards, **options))


def cut_everywhere(life: Life, draws: int, since: int = 0) -> Picture:
    """After each operation, check the disk that has only what was synced, and `draws` random ones.

    Returns one of the later disks.
    """
    life.note_acknowledgements()
    folder, count = life.folder.with_name("cut"), life.shards.count
    chosen_at = life.rng.randint(max(since, len(life.disk.record) // 2), len(life.disk.record))
    seed, recovered = life.rng.random(), {}
    for at, disk in itertools.islice(life.disk.cuts(), since, None):
        rng = random.Random(f"{seed}/{at}")
        for picture in [disk.after_cut(None), *(disk.after_cut(rng) for _ in range(draws))]:
            try:
                if (key := hash(frozenset(picture.items()))) not in recovered:
                    materialise(picture, folder)
                    recovered[key] = life.recover(folder, rng.choice((count, count, 1, 3)))
                life.oracle.check(at, recovered[key])
            except Exception as error:
                latest = [f"{one.name} {one.path.name}" for one in life.disk.record[:at][-12:]]
                error.add_note(f"cut after operation {at}: {latest}")
                raise
        if at == chosen_at:
            chosen = picture
    return chosen


def writes(life: Life) -> None:
    for _ in range(2):
        life.write()
        life.keeper.turn()
    life.settle()


def transaction(life: Life) -> None:
    """The keeper and a snapshot run between the commits of its parts."""
    life.save()
    life.keeper.turn(thread_steps=2)
    life.prepare_span(0)
    for shard in range(2):
        life.commit_span(shard)
        life.wait()


def save(life: Life) -> None:
    life.write()
    life.save()
    life.wait()


def compaction(life: Life) -> None:
    life.grow()
    writes(life)


def full_sync(life: Life) -> None:
    """It begins during a snapshot."""
    life.save()
    life.full_sync()
    life.settle()


def stop(life: Life) -> None:
    """No periodic sync is due for the second write."""
    life.write()
    life.keeper.turn()
    life.write()
    life.stop_and_start()


_EVENTS = (writes, transaction, save, compaction, full_sync, stop)


@pytest.mark.parametrize(
    "policy",
    ["always", "everysec", *(pytest.param(policy, marks=pytest.mark.slow) for policy in ("no", "off"))],
)
def test_cuts_in_each_event(base: Path, policy: str) -> None:
    with new_life(base, policy) as life:
        for event in _EVENTS:
            event(life)
        cut_everywhere(life, scaled(1, 10))
        is_compacted = ("snapshot started", {"reason": "the append-only file has grown"}) in life.log.lines
        assert is_compacted == (policy != "off")


def interrupt(base: Path, policy: str, event: Callable[[Life], None], fault: str, step: int) -> bool:
    """One disk operation of the event fails. Returns False if the event has fewer operations."""
    with new_life(base, policy, seed=step) as life:
        writes(life)
        attempts_at = []

        def fail_once(_: object) -> BaseException | None:
            attempts_at.append(len(life.disk.record))
            return FAULTS[fault]() if len(attempts_at) == step + 1 else None

        life.fault = fail_once
        event(life)
        if len(attempts_at) <= step:
            return False
        life.stop()
        cut_everywhere(life, scaled(1, 6), since=attempts_at[step])
    return True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "event", "fault"),
    scaled(
        [("off", save, "kill"), ("always", stop, "kill"), ("everysec", stop, "error")],
        list(itertools.product(_POLICIES, _EVENTS, FAULTS)),
    ),
)
@pytest.mark.timeout(600)
def test_cuts_after_a_fault_at_each_step(
    base: Path, policy: str, event: Callable[[Life], None], fault: str
) -> None:
    for step in itertools.count():
        print("fault at step", step)
        if not interrupt(base, policy, event, fault, step):
            break


def kill_before_sync_of(life: Life, directory: str) -> None:
    def kill_once(operation: Operation) -> Killed | None:
        if (operation.name, operation.path.name) != ("sync_folder", directory):
            return None
        life.fault = lambda _: None
        return Killed()

    life.fault = kill_once


def test_a_segment_does_not_follow_one_whose_name_is_not_synced(base: Path) -> None:
    with new_life(base, "always") as life:
        kill_before_sync_of(life, "log")
        life.keeper.restart()
        cut_everywhere(life, 40, since=len(life.disk.record) - 1)


def test_a_cold_start_does_not_rely_on_a_snapshot_whose_name_is_not_synced(base: Path) -> None:
    with new_life(base, "always", on_warm_data=True) as killed, pytest.raises(Killed):
        kill_before_sync_of(killed, "snapshots")
        for _ in range(20):
            killed.keeper.turn(thread_steps=0)
            killed.keeper.step_threads()
    with closing(Life(killed.folder, 1, "always", 2, disk=killed.disk)) as life:
        writes(life)
        cut_everywhere(life, 0, since=len(life.disk.record))


@pytest.mark.slow
@pytest.mark.parametrize("policy", _POLICIES)
@pytest.mark.parametrize("number", range(scaled(2, 200)))
def test_cuts_in_random_lives(base: Path, policy: str, number: int) -> None:
    """Two more lives follow the first, each from a disk that a cut has left."""
    rng = random.Random(f"{policy}/{number}")
    options = {
        "fault_share": rng.choice((0, 0.2, 0.2)),
        "on_warm_data": rng.random() < 0.4,
        "spans": number % 2 == 1,
    }
    shards = rng.choice((2, 2, 3))
    for steps in (scaled(12, 30), 5, 5):
        with new_life(base, policy, rng.getrandbits(32), shards, **options) as life:
            life.run(steps)
            options = {"fault_share": 0.1, "picture": cut_everywhere(life, scaled(1, 3))}
        if life.has_spans:
            # The keys of its transactions depend on the number of shards.
            break
        shards = rng.randint(1, 3)


@pytest.mark.parametrize(
    ("owner", "skipped", "policy", "event", "message"),
    [
        (Appender, "append", "always", writes, "never acknowledged"),
        (Appender, "append", "everysec", writes, "over a second old"),
        (Appender, "append", "no", stop, "graceful stop"),
        (Appender, "_wants_sync", "everysec", writes, "over a second old"),
        (Appender, "end", "no", stop, "graceful stop"),
        (SegmentWriter, "sync", "always", writes, "acknowledged as synced"),
        (TornDisk, "sync_folder", "off", save, "SAVE had succeeded"),
        (KeeperExecutor, "_follow_syncs", "always", full_sync, "no complete state|acknowledged as synced"),
        (KeeperExecutor, "_follow_syncs", "off", full_sync, "no complete state"),
        (KeeperExecutor, "_finish", "off", stop, "graceful stop"),
    ],
)
def test_a_skipped_step_is_detected(base, monkeypatch, owner, skipped, policy, event, message) -> None:
    monkeypatch.setattr(owner, skipped, lambda *_, **__: None)
    with new_life(base, policy) as life, pytest.raises(BrokenPromise, match=message):
        event(life)
        cut_everywhere(life, 0)


def test_an_acknowledgement_before_the_sync_is_detected(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sync = Appender.sync
    monkeypatch.setattr(Appender, "sync", lambda aof: (aof._publish(aof._writer.whole), sync(aof)))
    with new_life(base, "always") as life:
        writes(life)
        with pytest.raises(BrokenPromise, match="acknowledged as synced"):
            cut_everywhere(life, 0)


def _says_no_round(rule: pytest.MonkeyPatch) -> None:
    append = SegmentWriter.append
    rule.setattr(SegmentWriter, "append", lambda writer, shard, frame, goes_on: append(writer, shard, frame))


def _reads_no_further(rule: pytest.MonkeyPatch) -> None:
    rule.setattr(Rounds, "_look_for", lambda rounds, shard, stamp, found: rounds.lacking.pop(shard))


def _ends_its_files_apart(rule: pytest.MonkeyPatch) -> None:
    copy = Walk.copy

    def copy_without_the_later_log(walk: Walk, number: int) -> Iterator[bool]:
        yield from copy(walk, number)
        if number == 0:
            walk._shards[0].writer.write = lambda records, last_stamp: None

    rule.setattr(Walk, "copy", copy_without_the_later_log)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("forget", [_says_no_round, _reads_no_further, _ends_its_files_apart])
def test_a_forgotten_rule_of_rounds_is_detected(base, monkeypatch, forget) -> None:
    forget(monkeypatch)
    with new_life(base, "off" if forget is _ends_its_files_apart else "always") as life:
        transaction(life)
        with pytest.raises(BrokenPromise, match="there in part"):
            cut_everywhere(life, 10)
