"""The history: its region, its events, and the command."""

import datetime
import json
import os
import random
import socket
import subprocess
import sys
import uuid
import zlib
from contextlib import closing
from pathlib import Path

import pytest

import shmcache
from shmcache.cli.app import run
from shmcache.cli.history import as_text, parse_since
from shmcache.errors import LayoutMismatch, ShmcacheError
from shmcache.observation.events import decide_events
from shmcache.observation.figures import Figures
from shmcache.observation.history import (
    DAY,
    HISTORY_BYTES,
    HOUR,
    Event,
    HistoryWriter,
    Row,
    read_history,
    row_between,
)
from shmcache.server.supervisor.regions import purge
from shmcache.server.supervisor.restarting.restarts import restart_delay_s
from tests.support.instance import instance_folder, remove_objects, running_instance, wait_until
from tests.support.owners import root_or_skip

FIXTURE = Path(__file__).parents[1] / "fixtures/regions/history-1.zlib"
ROW = Row(1.8e9, 10, 1000, 300, 100, 5, 6, 7, 8, 0.5, 0.25, 3, 2, 42, 1 << 33, 1 << 34)
COUNTERS = "commands hits misses local_hits local_misses evicted expired errors slow busy_ns flushes out_of_memory"


@pytest.fixture
def name():
    made = f"t{uuid.uuid4().hex[:10]}"
    yield made
    remove_objects(made)


def region(name):
    return Path(f"/dev/shm/shmcache.{name}.history")


def kinds(name):
    return [event["kind"] for event in read_history(name)["events"]]


def write_rows(name, numbers):
    with closing(HistoryWriter(name)) as writer:
        for number in numbers:
            writer.add_row(HOUR, ROW._replace(time=1.8e9 + 10 * number, keys=number))


def test_layout_1_is_read(name):
    region(name).write_bytes(zlib.decompress(FIXTURE.read_bytes()))
    found = read_history(name)
    assert found["hour"] == found["day"] == [ROW._asdict() | {"hit_ratio": 0.75}]
    assert found["events"][0] == {"time": 1.8e9, "kind": "flushed", "text": "é\x1b[2J", "count": 1}
    assert kinds(name) == ["flushed", "killed"]
    assert "é\\x1b[2J" in as_text(found)


def test_a_ring_wraps_and_the_next_writer_continues(name):
    write_rows(name, range(500))
    write_rows(name, range(500, 510))
    assert [row["keys"] for row in read_history(name)["hour"]] == list(range(150, 510))
    assert region(name).stat().st_size == HISTORY_BYTES


def test_a_write_torn_at_any_byte_costs_one_record(name):
    write_rows(name, range(360))
    old = region(name).read_bytes()[: DAY.offset]
    write_rows(name, [360])
    new = region(name).read_bytes()
    for cut in range(HOUR.offset, HOUR.offset + HOUR.record_bytes):
        found = HOUR.read(new[:cut] + old[cut:])
        assert len(found) >= 359
        assert all(Row(*row).keys == number - 1 for number, row in found)


@pytest.mark.parametrize("seed", range(4))
def test_damage_invents_nothing_and_the_history_goes_on(name, seed):
    chance = random.Random(seed)
    write_rows(name, range(100))
    whole, data = read_history(name)["hour"], bytearray(region(name).read_bytes())
    for at in [0, *chance.sample(range(12_000), 10)]:
        data[at : at + 50] = chance.randbytes(50)
    region(name).write_bytes(data[: chance.randrange(12_000, 13_000)])
    left = read_history(name)["hour"]
    assert len(left) > 65
    assert all(row in whole for row in left)
    write_rows(name, [100])
    assert read_history(name)["hour"][-1]["keys"] == 100


def test_another_layout_is_not_read_but_replaced(name):
    write_rows(name, range(5))
    region(name).write_bytes(b"SHMCHIST\2" + region(name).read_bytes()[9:])
    with pytest.raises(LayoutMismatch):
        read_history(name)
    write_rows(name, [7])
    assert len(read_history(name)["hour"]) == 1


def test_a_crash_loop_does_not_push_out_its_cause(name):
    with closing(HistoryWriter(name)) as writer:
        writer.add_event(Event(1, "options_changed", "€" * 500))
        for second in range(2, 5002):
            writer.add_event(Event(second, "process_died", "died"))
    cause, *deaths = read_history(name)["events"]
    assert cause["text"] == "€" * 69
    assert (len(deaths), sum(event["count"] for event in deaths), deaths[-1]["time"]) == (20, 5000, 5001)


def figures(second, **changes):
    shard = dict.fromkeys([*COUNTERS.split(), "samples", "lfu_log_factor", "lfu_decay_ms", "clean"], 0)
    shard |= {"keys": 5, "used_bytes": 1, "memory_bytes": 2, "policy": "a", "heartbeat_ms": second * 1000}
    shard |= {key: changes.pop(key) for key in changes.keys() & shard.keys()}
    words = {name: changes.pop(name, 0) for name in ("is_replica", "epoch", "current_as_of_ms", "replicas_good", "replicas_needed")}
    if "behind_s" in changes:
        words |= {"is_replica": 1, "current_as_of_ms": 1000 * (second - changes.pop("behind_s"))}
    return Figures("main", changes.pop("time", second), second, {0: shard}, words, **changes)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ([{}, {"keys": 1}], ""),
        ([{"flushes": 1, "keys": 9}], "flushed"),
        ([{"keys": 0}, {"keys": 0}], "emptied"),
        ([{"evicted": n} for n in (1, 1, 2, 2)], "evictions_begin"),
        ([{"evicted": 1}] * 4, "evictions_begin evictions_end"),
        ([{"out_of_memory": 1}] * 3, "out_of_memory out_of_memory_end"),
        ([{"is_replica": True}, {}], "demoted replica_behind promoted replica_current"),
        ([{"replicas_good": 1}, {}], "replica_back replica_lost"),
        ([{"behind_s": 6}, {"behind_s": 9}, {"behind_s": 1}], "demoted replica_behind replica_current"),
        ([{"replicas_needed": 1}], "options_changed writes_refused"),
        ([{"aof": "full", "aof_refuses": True}, {"aof": "good"}], "aof_full writes_refused aof_good writes_accepted"),
        ([{"aof": state} for state in ("failed", "basing", "failed", "full", "good")], "aof_failed aof_full aof_good"),
        ([{"snapshots_failed": 1}] * 2, "snapshot_failed"),
        ([{"time": 20}], "clock_stepped"),
        ([{"time": 9000}], "clock_stepped"),
        ([{"heartbeat_ms": 0}, {}], "worker_stalled worker_resumed"),
    ],
)
def test_events_of_readings_40_seconds_apart(states, expected):
    before, lasting, found = figures(0), {}, []
    for state in states:
        after = figures(before.clock + 40, **state)
        events, lasting = decide_events(before, after, lasting)
        before, found = after, found + [event.kind for event in events]
    assert found == expected.split()


def test_rates_ignore_the_wall_clock_and_lowered_counters():
    row = row_between(figures(0, local_misses=99), figures(10, time=-5, commands=30, local_hits=20, busy_ns=4e9))
    assert (row.ops_per_s, row.misses_per_s, row.busy) == (5, 0, 0.4)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("22:00", "23 22:00"), ("2:30:05", "24 02:30:05"), ("2h", "24 01:00"), ("1h30m", "24 01:30"), ("2026-11-20", "20")],
)
def test_since(text, expected):
    now = datetime.datetime(2026, 11, 24, 3).timestamp()
    assert parse_since(text, now) == datetime.datetime.fromisoformat(f"2026-11-{expected}").timestamp()


@pytest.mark.parametrize("since", ["25:00", "", "2", "-1h", "0001-01-01", "\x1b[2J", "1h"])
def test_a_bad_time_or_no_instance_is_one_line(name, since, capsys):
    with pytest.raises(SystemExit, match="2"):
        run(["history", name, "--since", since])
    (line,) = capsys.readouterr().err.splitlines()
    assert ("no instance" if since == "1h" else "not a valid time") in line
    assert line.isprintable()


def test_downtime_is_a_gap_in_the_plots(name):
    write_rows(name, [*range(10), *range(30, 40)])
    assert f"ops/s     {'█' * 10}{' ' * 20}{'█' * 10}     1,000" in as_text(read_history(name))


@pytest.mark.slow
def test_a_night_of_a_real_instance():
    """The history outlives a kill and a cold start, and goes with the purge."""

    def await_kind(kind):
        wait_until(lambda: kind in kinds(instance.name), 30, kind)

    with running_instance(ephemeral=False, memory="16MB") as instance:
        with shmcache.connect(instance.url) as client:
            for number in range(200):
                client.set(f"k{number}", bytes(100_000))
            client.config_set("maxmemory-policy", "noeviction")
            with pytest.raises(ShmcacheError, match="memory"):
                client.set("large", bytes(2 << 20))
            await_kind("out_of_memory")
            client.flushall()
            client.set("refilled", 1)
            await_kind("flushed")
        instance.kill_worker()
        await_kind("process_back")
        instance.kill()
        await_kind("killed")
        instance.start(cold=True)
        with shmcache.connect(instance.url) as client:
            client.set("a", 1)
            for key in "aaab" * 100:
                client.get(key)
        instance.stop()
        command = [sys.executable, "-m", "shmcache.cli", "history", instance.name, "--since", "2h", "--json"]
        found = json.loads(subprocess.check_output(command))
        happened = [event["kind"] for event in found["events"]]
        assert sorted(happened[:4]) == ["evictions_begin", "options_changed", "out_of_memory", "started_empty"]
        assert happened[4:] == ["flushed", "process_died", "process_back", "killed", "started_empty", "stopped"]
        print(text := as_text(found))
        assert "worker 0 died (signal 9)" in text
        assert "started empty: a cold start, and no --data-dir" in text
        row = found["day"][-1]
        assert (row["hit_ratio"], row["keys"]) == (0.75, 1)
        assert row["ops_per_s"] * row["seconds"] == pytest.approx(401, rel=0.02)
        purge(instance.name)
        assert not region(instance.name).exists()


def test_an_instance_serves_without_its_history_and_takes_it_up_later(name):
    root_or_skip("a file of another user")
    region(name).touch()
    os.chown(region(name), 65534, -1)
    with running_instance(name=name) as instance:
        region(name).unlink()
        wait_until(lambda: kinds(name) == ["started_empty"], 30)
        assert instance.log().count("the history cannot be written") == 1


def text_of(name, kind):
    return wait_until(lambda: [event["text"] for event in read_history(name)["events"] if event["kind"] == kind], 60, kind)[0]


@pytest.mark.slow
def test_failures_name_their_causes_and_leave_no_sockets(tmp_path):
    data = tmp_path / "data"
    with running_instance(ephemeral=False, data_dir=data, page="0") as instance, socket.create_server(("127.0.0.1", 0)) as busy:
        data.rename(tmp_path / "moved")
        data.touch()
        with shmcache.connect(instance.url, timeout=30) as client, pytest.raises(ShmcacheError, match="Not a directory"):
            client.save()
        assert "Not a directory" in text_of(instance.name, "snapshot_failed")
        os.kill(instance.child_pid("keeper"), 9)
        assert str(data) in text_of(instance.name, "process_fails")
        instance.kill()
        failing = instance.options | {"listen": f"tcp://127.0.0.1:{busy.getsockname()[1]}", "data_dir": tmp_path / "moved"}
        with instance.launch(**failing) as process:
            assert process.wait(60) == 1
        assert "Address already in use" in text_of(instance.name, "start_failed")
        assert not [path for path in instance.folder.iterdir() if path.is_socket() or path.suffix == ".page"]


@pytest.mark.slow
def test_a_worker_that_never_serves_is_in_the_history(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import os, setproctitle; setproctitle.setproctitle = lambda title: 'worker' in title and os._exit(7)")
    with instance_folder(environment={"PYTHONPATH": str(tmp_path)}, ephemeral=False) as instance:
        instance.process = instance.launch(**instance.options)
        assert instance.process.wait(60) == 1 and "lower --workers" in instance.log()
        assert text_of(instance.name, "process_fails") == "worker 0 crashes at every start (exit code 7)"


def test_a_process_may_fail_all_night():
    assert restart_delay_s(10_000, served=False) == 5
