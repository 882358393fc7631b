"""Records of strings that changed in part: they take effect on the value that they were made from, or not at all."""

import random

import pytest

from shmcache import _engine
from tests.engine.regions import execute, settle, walk
from tests.engine.writers import Writer, Writers

LONG = bytes(range(250)) * 20
"""Where the log says what its first tailer knows (layout/mod.rs)."""


def change(writer: Writer, chance: random.Random) -> None:
    """One of the commands that change a part, or something in between."""
    key = b"k%d" % chance.randrange(6)
    dice = chance.randrange(20)
    if dice < 8:
        writer.command("APPEND", key, bytes([chance.randrange(256)]) * chance.randrange(1, 300))
    elif dice < 12:
        writer.command("SETRANGE", key, chance.randrange(6000), bytes([chance.randrange(256)]) * chance.randrange(1, 300))
    elif dice < 15:
        writer.command("SETBIT", key, chance.randrange(50_000), chance.randrange(2))
    elif dice < 17:
        writer.command("SET", key, LONG)
    elif dice < 18:
        writer.command("DEL", key)
    elif dice < 19:
        writer.command("PEXPIREAT", key, 4_102_444_800_000 + chance.randrange(1000))
    else:
        writer.command("RENAME", key, "k0") if writer.command("EXISTS", key) else None


def is_patch(record: _engine.LogRecord) -> bool:
    return record.kind == "changed" and record.at is not None


def test_what_a_receiver_lacks_stays_missing(writers: Writers):
    """A log that begins with a change: the value comes by another way, or the key was deleted there."""
    primary, replica = writers(), writers(replica=True)
    primary.command("SET", "k", LONG)
    primary.news()
    primary.command("APPEND", "k", "more")
    news = primary.news()
    assert [is_patch(record) for record in _engine.decode_records(news)] == [True]
    assert replica.owner.apply(news) == 0
    assert replica.command("EXISTS", "k") == 0


def test_a_value_that_no_sync_has_confirmed_is_not_changed(writers: Writers):
    """It may be another than the one that the change was made in: after a gap a copy brings the whole."""
    primary, replica = writers(), writers(replica=True)
    primary.command("SET", "k", LONG)
    replica.owner.apply(primary.news())
    primary.command("SETRANGE", "k", 0, "missed")
    primary.news()
    assert replica.owner.mark_stale(0, None, 1_000_000) == 0
    primary.command("APPEND", "k", "more")
    assert replica.owner.apply(primary.news()) == 0
    assert replica.command("GET", "k") == LONG
    (records,) = walk(primary.regions.reader())
    replica.owner.apply(records)
    assert replica.command("GET", "k") == b"missed" + LONG[6:] + b"more"


def test_a_copy_taken_between_changes_and_the_log_behind_it_are_everything(writers: Writers):
    """As a snapshot and a full copy are taken, at any moment; applied once more it is the same."""
    chance = random.Random(3)
    primary = writers(memory_bytes=32 << 20)
    reader, patches = primary.regions.reader(), 0
    for _ in range(60):
        for _ in range(20):
            change(primary, chance)
        primary.news()
        copy = writers(replica=True)
        log = b""
        for records in walk(reader, 1):
            copy.owner.apply(records)
            for _ in range(3):
                change(primary, chance)
            log += primary.news()
        copy.owner.apply(log)
        assert copy.owner.digest() == primary.owner.digest()
        copy.owner.apply(log)
        assert copy.owner.digest() == primary.owner.digest()
        copy.owner.verify()
        patches += sum(map(is_patch, _engine.decode_records(log)))
    assert patches > 400


def test_a_copy_of_a_copy_gets_changes_too(writers: Writers):
    chance = random.Random(4)
    first, second, third = writers(), writers(replica=True), writers(replica=True)
    for _ in range(1000):
        change(first, chance)
        second.owner.apply(first.news())
        news = second.news()
        third.owner.apply(news)
    assert first.owner.digest() == second.owner.digest() == third.owner.digest()


def test_one_of_several_writers_logs_whole_values(writers: Writers):
    """Another may have written the key, and does not know yet."""
    one, two = writers(node=1), writers(node=2)
    one.command("SET", "k", LONG)
    two.owner.apply(one.news())
    one.command("APPEND", "k", "from one")
    two.command("SETRANGE", "k", 0, "from two")
    of_one, of_two = one.news(), two.news()
    one.owner.apply(of_two)
    two.owner.apply(of_one)
    assert not any(map(is_patch, _engine.decode_records(of_one + of_two)))
    assert one.command("GET", "k") == two.command("GET", "k") == b"from two" + LONG[8:]


def test_a_group_has_patches(writers: Writers):
    writer = writers()
    writer.command("SET", "k", LONG)
    writer.command("BITFIELD", "k", "INCRBY", "u8", "#0", 1, "INCRBY", "u8", "#4000", 1)
    assert [record.kind for record in writer.records()] == ["set", "changed", "changed"]


def test_a_change_for_which_there_is_no_room_beside_the_old_value(writers: Writers):
    """A replica with less memory than its primary: the new value takes the old one's place."""
    primary, replica = writers(memory_bytes=64 << 20), writers(memory_bytes=16 << 20, replica=True)
    size = 9 << 20
    primary.command("SETRANGE", "k", size - 1, "x")
    (records,) = walk(primary.regions.reader(), 1 << 30)
    primary.news()
    replica.owner.apply(records)
    primary.command("SETRANGE", "k", size + (1 << 20), "x")
    primary.command("SETRANGE", "k", 0, "y")
    news = primary.news()
    assert all(map(is_patch, _engine.decode_records(news)))
    assert replica.owner.apply(news) == 2
    assert replica.owner.digest() == primary.owner.digest()
    replica.owner.verify()


def overlaid(value: bytes, at: int, piece: bytes) -> bytes:
    value = value.ljust(at, b"\0")
    return value[:at] + piece + value[at + len(piece) :]


@pytest.mark.parametrize("seed", range(4))
def test_long_strings_are_what_a_plain_model_says(writers: Writers, seed: int):
    """They grow, change, move, get deadlines and other names; owners die in between, and all memory comes back."""
    writer, chance = writers(memory_bytes=24 << 20), random.Random(seed)
    writer.command("SET", "k0", "")
    writer.command("FLUSHALL")
    settle(writer.owner)
    empty, model = writer.owner.stats()["used_bytes"], dict[bytes, bytes]()
    for step in range(2000):
        key, dice = b"k%d" % chance.randrange(5), chance.randrange(100)
        piece, old = bytes([chance.randrange(256)]) * chance.choice((1, 50, 3000, 20_000)), model.get(key, b"")
        if dice < 35:
            model[key] = old + piece
            assert writer.command("APPEND", key, piece) == len(model[key])
        elif dice < 55:
            at = chance.randrange(60_000)
            model[key] = overlaid(old, at, piece)
            assert writer.command("SETRANGE", key, at, piece) == len(model[key])
        elif dice < 65:
            writer.command(*(("PERSIST", key) if dice % 2 else ("PEXPIREAT", key, 4_102_444_800_000 + step)))
        elif dice < 75 and key in model:
            name = chance.choice((b"k0", b"k1", b"a much longer name"))
            writer.command("RENAME", key, name)
            model[name] = model.pop(key)
        elif dice < 82:
            writer.command("DEL", key)
            model.pop(key, None)
        elif dice < 90:
            execute(writer.owner, [("APPEND", key, piece), ("SETRANGE", key, 3, "q"), ("APPEND", key, "end")], _engine.FLAG_TRANSACTION)
            model[key] = overlaid(old + piece, 3, b"q") + b"end"
        elif dice < 92:
            writer.reattach()
        else:
            writer.owner.tick()
        if step % 50 == 0:
            writer.owner.verify()
            assert {name: writer.command("GET", name) for name in model} == model
    assert {name: writer.command("GET", name) for name in model} == model
    writer.command("FLUSHALL")
    settle(writer.owner)
    writer.owner.verify()
    assert writer.owner.stats()["used_bytes"] == empty
