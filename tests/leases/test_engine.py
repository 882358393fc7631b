"""What voids a token, several writers, conditions on values, and limits: at an owner alone."""

import contextlib
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

import msgpack
import pytest

from shmcache import _engine
from shmcache.limits import WAITERS_MAX
from shmcache.server.worker.waiters import Waiters
from tests.engine.regions import execute, unpack
from tests.engine.writers import Writer, Writers


@pytest.fixture
def writers() -> Iterator[Writers]:
    with contextlib.closing(Writers()) as made:
        yield made


def load(writer: Writer, key: Any = "k") -> int:
    word, token = writer.command("LEASE", key, "me", 600_000, "SEEN", writer.command("KEYSTAMP", key))
    assert word == "LOAD"
    return int(token)


WRITES = "SET k 2;MSET k 2 o 2;APPEND k 1;SETRANGE k 0 2;SETBIT k 0 1;RENAME o k;COPY o k REPLACE;DELEX k;DEL o k;SET k 1 PXAT 1;SUNIONSTORE k none"
SWEEPS = "FLUSHDB SWEEP 0;FLUSHDB SWEEP 0 1;UNLEASE k"
HARMLESS = "EXPIRE k 100;GETEX k EX 100;SET k 2 IFEQ no;DELEX k IFEQ no;DEL o;FLUSHDB SWEEP 1;UNLEASE kk"


@pytest.mark.parametrize("size", [0, 1, 100_000], ids=["missing", "in-place", "large"])
def test_writes_void_a_token_and_nothing_else_does(writers: Writers, size: int) -> None:
    one = writers()
    for command in f"{WRITES};{SWEEPS};{HARMLESS}".split(";"):
        one.command("FLUSHALL")
        for key in ["o", _engine.DATABASE_PREFIXES[2] + b"o", *["k"] * bool(size)]:
            one.command("SET", key, "1" * size)
        token, elsewhere = load(one), load(one, _engine.DATABASE_PREFIXES[2] + b"k")
        one.command(*command.split())
        assert (one.command("FILL", "k", token, "v") is not None) == (command in HARMLESS.split(";")), command
        assert one.command("FILL", _engine.DATABASE_PREFIXES[2] + b"k", elsewhere, "v"), command


@pytest.mark.parametrize("node", [0, 1])
def test_a_transaction_fills_once_and_not_over_its_own_write(writers: Writers, node: int) -> None:
    one = writers(node=node)
    a, b = load(one, "a"), load(one, "b")
    execute(one.owner, [["SET", "a", 1], ["FILL", "a", a, 2], ["FILL", "b", b, 1], ["FILL", "b", b, 2]], _engine.FLAG_TRANSACTION)
    assert (one.command("MGET", "a", "b"), one.owner.leases) == ([b"1", b"1"], 0)


@pytest.mark.parametrize("command", ["DEL k", "DEL k o", "FLUSHALL", "SET k new"])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_peers_write_during_a_load_wins(writers: Writers, command: str, is_late: bool) -> None:
    one, two = writers(node=1), writers(node=2)
    token = load(one)
    time.sleep(0.002)
    two.command(*command.split())
    if not is_late:
        one.owner.apply(two.news())
    assert (one.command("FILL", "k", token, "old") is not None) == is_late
    one.owner.apply(two.news())
    two.owner.apply(one.news())
    assert one.command("GET", "k") == two.command("GET", "k") != b"old"
    one.command("FILL", "k", load(one), "next")
    two.owner.apply(one.news())
    assert two.command("GET", "k") == b"next"


def test_no_token_outlasts_a_time_as_replica(writers: Writers) -> None:
    one = writers()
    token = load(one)
    one.owner.configure(replica=True)
    one.owner.configure(replica=False)
    assert one.command("FILL", "k", token, "old") is None


def test_conditions_on_values(writers: Writers) -> None:
    one = writers()
    for command, result in [
        ("SET k a IFEQ a", None), ("DELEX k IFNE a", 0), ("SET k a IFNE a", "OK"), ("SET k b IFNE a GET", b"a"),
        ("SET k b IFEQ a GET", b"a"), ("DELEX k IFNE b", 0), ("DELEX k IFNE a", 1), ("SADD k a", 1), ("DELEX k", 1),
    ]:  # fmt: skip
        assert one.command(*command.split()) == result, command


def test_bad_arguments_are_named(writers: Writers) -> None:
    one = writers()
    one.command("SADD", "set", 1)
    for command, text in {
        "LEASE k h 0": "hold_ms", "LEASE k h 1 WAIT 600001": "WAIT", "LEASE k h 1 WAIT": "syntax", f"LEASE k {'h' * 65} 1": "holder",
        "LEASE k h 1 PERMITS 0": "PERMITS", "LEASE k h 1 RENEW 1 WAIT 1": "syntax", "LEASE set h 1": "wrong kind",
        "FILL k x v": "token", "FILL k 1 v PX 0": "expire", "FILL k 1 v PX": "syntax", "LEAVE k 1 HOLDER h": "syntax",
        f"LEAVE k 1 ERROR {'e' * 1025} 0": "1024", "LEAVE k 1 ERROR e 60001": "60000", "SET k h WAIT 1": "NX",
        "SET k v NX IFEQ v": "syntax", "SET set v IFNE v": "wrong kind", "DELEX set IFEQ v": "string", "DELEX k IFEQ": "number",
    }.items():  # fmt: skip
        with pytest.raises(_engine.CommandError, match=text):
            one.command(*command.split())


@pytest.mark.parametrize(("key_bytes", "most"), [(8, 65_536), (65_536, 1_024)])
def test_a_full_table_drops_loads_but_no_permit(writers: Writers, key_bytes: int, most: int) -> None:
    one = writers()
    token = load(one)
    words = [one.command("LEASE", b"p" * key_bytes, holder, 600_000, "PERMITS", 65_536)[0] for holder in range(most)]
    assert set(words) == {"LOAD"}
    assert one.command("FILL", "k", token, "v") is None
    assert one.command("LEASE", "k", "me", 1) == ["BUSY"]


def test_a_full_queue_answers_at_once(writers: Writers) -> None:
    one = writers()
    load(one)
    waiters = Waiters(one.owner, lambda *_: None)
    batches = (msgpack.packb([["LEASE", "k", holder, 1, "WAIT", 600_000]]) for holder in range(WAITERS_MAX + 1))
    *parked, last = (waiters.execute([1, batch], partial(one.owner.execute_for, batch, 0, 1)) for batch in batches)
    assert (set(parked), unpack(last or b"")) == ({None}, [["BUSY"]])
