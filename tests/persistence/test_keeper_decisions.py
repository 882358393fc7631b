"""The keeper's decisions, without processes: the real core and executor on a simulated disk and clock."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from shmcache.errors import ProtocolError
from shmcache.limits import FILES_CHECK_S, MOVE_SNAPSHOT_FAILURES_MAX
from shmcache.persistence.lifecycle.keeper import Keeper
from shmcache.persistence.segments import segment_numbers, segment_path
from shmcache.persistence.snapshots import snapshot_numbers
from shmcache.protocol.shm.persistence import Row, Word
from shmcache.server.common import exit_codes
from tests.support.disk_lives import FAULTS, Life

without_aof = pytest.mark.parametrize("life", ["off"], indirect=True)
with_and_without_aof = pytest.mark.parametrize("life", ["no", "off"], indirect=True)


@pytest.fixture
def life(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Life]:
    """With writes that the keeper has not read yet."""
    with closing(Life(tmp_path, 1, getattr(request, "param", "no"), 2)) as life:
        life.write()
        yield life


def call(life: Life, name: str, **arguments: Any) -> list[Any]:
    """The list gets the reply when it comes."""
    replies: list[Any] = []
    life.keeper.real.call(name, arguments, replies.append)
    return replies


def status(life: Life) -> dict[str, Any]:
    return call(life, "status")[0]


def is_durable(life: Life) -> bool:
    return [life.region.row(shard, Row.DURABLE) for shard in range(2)] == life._positions()


def break_disk(life: Life, fault: str, name: str = "write") -> None:
    life.fault = lambda operation: FAULTS[fault]() if operation.name == name else None


def repair_disk(life: Life) -> None:
    life.fault = lambda _: None


def stop(life: Life) -> int | None:
    life._directory.update(state="stopping")
    return life.keeper.stop()


def test_a_malformed_call_gets_an_error_that_names_the_field_and_changes_nothing(life: Life) -> None:
    before = status(life) | {"process": None}
    for name, field, values in [
        ("aof", "policy", ["sometimes", None, []]),
        ("save", "wait", ["no", {}]),
        ("save_move", "attempt", [7]),
        ("save_points", "points", [1, [1], [[1]], [[1, "2"]], [[1, -2]]]),
        ("compaction", "rewrite_min_bytes", ["much", -1, None]),
    ]:
        for value in values:
            [error] = call(life, name, rewrite_percentage=77, **{field: value})
            assert isinstance(error, ProtocolError) and field in str(error)
    for name in ("aof", "save_move", "save_points", "unknown"):
        assert isinstance(call(life, name)[0], ProtocolError)
    assert status(life) | {"process": None} == before


def test_sync_makes_all_writes_durable_and_ignores_unknown_fields(life: Life) -> None:
    assert not is_durable(life)
    assert call(life, "sync", of_a_later_release=1) == [{}] and is_durable(life)


@without_aof
def test_workers_wait_for_a_new_aof_only_once_it_has_a_base(life: Life) -> None:
    def words() -> tuple[int, int]:
        return life.region.word(Word.ALWAYS), life.region.word(Word.REFUSES)

    assert call(life, "aof", policy="always") == [{}] and words() == (0, 0)
    life.wait()
    assert words() == (1, 1) and is_durable(life)
    assert call(life, "aof", policy="no") == [{}] and words() == (0, 1)
    life.write()
    assert call(life, "aof", policy="off") == [{}] and words() == (0, 0) and is_durable(life)


def test_save_points_start_a_snapshot(life: Life) -> None:
    call(life, "save_points", points=[[1, 1]])
    life.wait(3)
    assert status(life)["made"] == 1


def test_a_save_replaces_a_running_compaction(life: Life) -> None:
    life.grow()
    assert status(life)["making"]["purpose"] == "compaction"
    assert call(life, "save", wait=False) == [{"number": 1}]
    assert status(life)["making"]["purpose"] == "backup"


def test_a_late_save_gets_the_next_snapshot_unless_it_is_repeated(life: Life) -> None:
    first = call(life, "save")
    life.keeper.turn(thread_steps=100)
    repeated = call(life, "save", is_repeated=True)
    life.command("SET", "late", 1)
    late = call(life, "save")
    life.wait(3)
    assert [reply["keys"] for reply in first + repeated + late] == [2, 2, 3]


@with_and_without_aof
def test_a_full_sync_fails_saves_and_its_overrun_is_no_loss(life: Life) -> None:
    replies = call(life, "save")

    def meanwhile() -> None:
        life.overrun()
        replies.extend(call(life, "save") if replies else ())
        life.keeper.turn()
        assert not status(life)["overtaken"]
        life.keeper.restart()

    life.full_sync(meanwhile)
    assert ["full sync" in str(reply) for reply in replies] == [True, True]


@pytest.mark.parametrize("cause", ["overrun", "overrun without a keeper", "deletion"])
def test_a_gap_is_reported_until_a_snapshot_closes_it(life: Life, cause: str) -> None:
    call(life, "save")
    if cause == "deletion":
        segment_path(life.folder, segment_numbers(life.folder)[-1]).unlink()
    else:
        life.overrun()
    if cause == "overrun without a keeper":
        life.keeper.restart()
    life.keeper.turn(FILES_CHECK_S, thread_steps=0)
    assert status(life)["aof"]["has_gap"]
    life.wait()
    assert not status(life)["aof"]["has_gap"] and status(life)["made"] == 1


def test_a_save_fails_with_the_disk_and_then_restarts_the_aof(life: Life) -> None:
    break_disk(life, "error", "sync")
    assert "Input/output error" in str(call(life, "save")[0])
    repair_disk(life)
    replies = call(life, "save")
    life.wait()
    assert replies[0]["keys"] == 2 and status(life)["aof"]["state"] == "good"


@without_aof
def test_recovered_data_are_saved_even_if_the_first_attempt_fails(life: Life) -> None:
    life.region.store(Word.RECOVERED_TO_MS, 1)
    life.keeper.restart()
    break_disk(life, "full")
    life.wait()
    assert status(life)["last_error"] and not status(life)["made"]
    repair_disk(life)
    life.wait(3)
    assert status(life)["made"] == 1


@with_and_without_aof
def test_a_slot_move_is_saved_only_once_the_disk_takes_it(life: Life) -> None:
    def reports(count: int) -> Iterator[dict[str, Any]]:
        for _ in range(count):
            yield from call(life, "save_move", attempt="a")
            life.wait(2)

    break_disk(life, "full")
    *_, last = reports(MOVE_SNAPSHOT_FAILURES_MAX + 2)
    assert last["trouble"] and not last["is_saved"]
    repair_disk(life)
    assert [*reports(3)][-1] == {"is_saved": True, "trouble": ""}
    assert is_durable(life) or snapshot_numbers(life.folder)


@without_aof
@pytest.mark.parametrize(("calls", "kept"), [([], [1]), (["no_save"], []), (["save", "no_save"], [1])])
def test_nosave_skips_the_last_snapshot_but_not_a_running_one(life: Life, calls, kept) -> None:
    for name in calls:
        call(life, name)
    assert stop(life) == exit_codes.STOPPED and snapshot_numbers(life.folder) == kept


@with_and_without_aof
@pytest.mark.parametrize("fault", ["full", "error"])
def test_a_stop_on_a_broken_disk_ends_and_reports_the_loss(life: Life, fault: str) -> None:
    break_disk(life, fault)
    assert stop(life) == exit_codes.UNSAVED


@pytest.mark.parametrize("can_rotate", [True, False])
def test_a_slot_move_ends_the_segment_for_the_archive(life: Life, can_rotate: bool) -> None:
    executor = life.keeper.real
    executor._core = Keeper(executor.storage, life.log, saves_last=True, refuses=True, archives=True)
    if not can_rotate:
        break_disk(life, "full", "create")
    [report] = call(life, "save_move", attempt="a")
    assert report["is_saved"] == can_rotate == (2 in segment_numbers(life.folder))
    assert can_rotate or "No space" in report["trouble"]


def test_each_limit_of_compactions_changes_alone(life: Life) -> None:
    call(life, "compaction", rewrite_min_bytes=5)
    call(life, "compaction", rewrite_percentage=0)
    assert (status(life)["rewrite_percentage"], status(life)["rewrite_min_bytes"]) == (0, 5)
