"""Streams: the engine answers as a real redis-server, errors included."""

import random
from typing import Any

import pytest

from shmcache import _engine
from tests.engine.regions import regions
from tests.support.differential import Differential
from tests.support.tiers import scaled

KEYS = (b"a", b"b", b"none")

PICKED = {
    "add": """XADD a|XADD a 1-1 f|XADD a 1-1 f v g|XADD a 0-0 f v|XADD a x f v|XADD a - f v|XADD a + f v|XADD a 1-x f v|XADD a 1-2-3 f v|XADD a 0-1 f v|XADD a 0-1 f v|XADD a 0-* f v|XADD a 5 f v g w|XADD a 5-* f v|XADD a 4-* f v
        |XADD a 5-0 f v|XADD a 007-008 f v|XLEN a|XRANGE a - +|XLEN none|XLEN|XADD NOMKSTREAM a 1 f v|XADD none NOMKSTREAM 1 f v|EXISTS none|XADD a NOMKSTREAM 8 f v|XADD a 18446744073709551615-18446744073709551614 f v
        |XADD a 18446744073709551615-* f v|XADD a 18446744073709551615-* f v|XADD a * f v|XADD a 18446744073709551616 f v|SET s x|XADD s 1 f v|XLEN s|XRANGE s - +|TYPE a|OBJECT ENCODING a""",
    "trim": """XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XADD a 4 f v|XTRIM a|XTRIM a MAXLEN|XTRIM a MAXLEN x|XTRIM a MAXLEN -1|XTRIM a FOO 1|XTRIM a LIMIT 5|XTRIM a MAXLEN 3 MINID 2|XTRIM a MAXLEN 3 LIMIT 2|XTRIM a MAXLEN = 3 LIMIT 2|XTRIM a MAXLEN ~ 3 LIMIT -1
        |XTRIM a MAXLEN ~ 3 LIMIT x|XTRIM a MAXLEN 10|XTRIM a MAXLEN = 3|XRANGE a - +|XTRIM a MINID 3|XTRIM a MINID x|XTRIM a MINID = 2|XRANGE a - +|XTRIM a MAXLEN ~ 0|XLEN a|XTRIM none MAXLEN 1|XTRIM a MAXLEN 0|XLEN a|EXISTS a|XADD a 3 f v|XADD a MAXLEN 2 9 f v
        |XADD a MAXLEN 2 10 f v|XADD a MAXLEN 2 11 f v|XADD a MINID 11 12 f v|XRANGE a - +|XADD a MAXLEN 0 13 f v|XLEN a|XADD a MAXLEN = 1 MAXLEN 2 14 f v|XADD a MAXLEN ~ 1 LIMIT 0 15 f v|XADD a MAXLEN 1 LIMIT 0 16 f v|XADD a LIMIT 0 17 f v|XADD a LIMIT 1 17 f v|XADD a MAXLEN 1|XLEN a""",
    "range": """XADD a 1-1 f v|XADD a 1-2 f v|XADD a 2-5 f v|XADD a 3-0 f v|XRANGE a - +|XRANGE a 1 1|XRANGE a 1-2 2|XRANGE a (1-1 (3|XRANGE a (1 +|XRANGE a 2 1|XRANGE a - + COUNT 2|XRANGE a - + COUNT 0|XRANGE a - + COUNT -1|XRANGE a - + COUNT x|XRANGE a - + COUNT|XRANGE a - + FOO 1
        |XRANGE a (+ +|XRANGE a - (-|XRANGE a (18446744073709551615-18446744073709551615 +|XRANGE a - (0|XRANGE a x +|XRANGE a - x|XRANGE none - + COUNT 0|XRANGE none x +|XREVRANGE a + -|XREVRANGE a 2 1-2|XREVRANGE a + - COUNT 1|XREVRANGE a - +|XREVRANGE a (3 (1-1 COUNT 5|XREVRANGE none + -|XRANGE a -1 +|XRANGE a 1- +|XRANGE a + -""",
    "delete": """XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XGROUP CREATE a g 1|XINFO STREAM a FULL|XINFO STREAM a FULL COUNT 1|XINFO STREAM a FULL COUNT x|XINFO STREAM a FULL FOO|XDEL a|XDEL a x|XDEL a 2 x|XDEL a 2 5|XDEL a 2|XRANGE a - +|XDEL none 1|XDEL none x|XDEL a 1 3|XLEN a|EXISTS a|XADD a 3 f v|XADD a 4 f v|XDEL a 4-0 4|SET s x|XDEL s 1|XDEL s x""",
    "set id": """XSETID none 1|XSETID a|XADD a 5-5 f v|XSETID a 5-4|XSETID a 5-5|XSETID a 9|XADD a 8 f v|XADD a 9-* f v|XSETID a x|XSETID a 20 ENTRIESADDED|XSETID a 20 ENTRIESADDED x|XSETID a 20 ENTRIESADDED -1|XSETID a 20 ENTRIESADDED 1|XSETID a 20 ENTRIESADDED 50|XSETID a 20 MAXDELETEDID 21|XSETID a 20 MAXDELETEDID 15
        |XSETID a 15|XSETID a 20 FOO 1|XINFO STREAM a|XSETID a 30 ENTRIESADDED 60 MAXDELETEDID 30|XINFO STREAM a|SET s x|XSETID s 1|XSETID s x""",
    "read": """XREAD|XREAD STREAMS a|XREAD STREAMS a b 1|XREAD FOO STREAMS a 1|XREAD STREAMS none 0|XADD a 1 f v|XADD a 2 f v|XADD b 1-1 g w|XREAD STREAMS a 0|XREAD STREAMS a b 0 0|XREAD STREAMS a b 1 1-1|XREAD COUNT 1 STREAMS a b 0 0|XREAD COUNT 0 STREAMS a 0|XREAD COUNT -1 STREAMS a 0|XREAD COUNT x STREAMS a 0
        |XREAD STREAMS a $|XREAD STREAMS a >|XREAD STREAMS a x|XREAD STREAMS a 2|XREAD BLOCK x STREAMS a 0|XREAD BLOCK -1 STREAMS a 0|XREAD BLOCK 0 STREAMS a 0|XREAD BLOCK 1 STREAMS a 2|XREAD GROUP g c STREAMS a 0|XREAD NOACK STREAMS a 0|XREAD streams a 18446744073709551615-18446744073709551615|SET s x|XREAD STREAMS s 0|XREAD STREAMS a s 0 0
        |XREAD COUNT 1|XREAD STREAMS a a 0 1""",
    "groups": """XGROUP|XGROUP FOO|XGROUP FOO a g|XGROUP CREATE a g|XGROUP CREATE a g $|XGROUP CREATE a g x MKSTREAM|EXISTS a|XGROUP CREATE a g $ MKSTREAM|XGROUP CREATE a g $|XGROUP CREATE a g x|XGROUP CREATE a h 0 ENTRIESREAD x|XGROUP CREATE a h 0 ENTRIESREAD -2|XGROUP CREATE a h 0 ENTRIESREAD 5|XGROUP CREATE a i 5 FOO|XINFO GROUPS a
        |XGROUP SETID a g 5|XGROUP SETID a nope 5|XGROUP SETID a g x|XGROUP SETID a g 0 ENTRIESREAD 3|XGROUP SETID none g 0|XINFO GROUPS a|XGROUP CREATECONSUMER a g bob|XGROUP CREATECONSUMER a g bob|XGROUP CREATECONSUMER a nope bob|XGROUP CREATECONSUMER a g|XGROUP DELCONSUMER a g nope|XGROUP DELCONSUMER a g bob|XGROUP DELCONSUMER a nope bob
        |XGROUP DESTROY a nope|XGROUP DESTROY a h|XGROUP DESTROY none g|XINFO GROUPS a|XINFO GROUPS none|XINFO GROUPS|XINFO FOO a|XINFO CONSUMERS a g|XINFO CONSUMERS a nope|XINFO CONSUMERS none g|XINFO CONSUMERS a|SET s x|XGROUP CREATE s g 0|XGROUP DESTROY s g|XINFO STREAM s|XINFO GROUPS s""",
    "read group": """XREADGROUP GROUP g bob STREAMS a >|XGROUP CREATE a g 0 MKSTREAM|XREADGROUP GROUP g bob STREAMS a >|XINFO GROUPS a|XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XREADGROUP GROUP g bob COUNT 1 STREAMS a >|XREADGROUP GROUP g alice STREAMS a >|XREADGROUP GROUP g alice STREAMS a >|XREADGROUP GROUP g bob STREAMS a 0|XREADGROUP GROUP g alice STREAMS a 0
        |XREADGROUP GROUP g alice COUNT 1 STREAMS a 0|XREADGROUP GROUP g alice STREAMS a 2|XREADGROUP GROUP g carl STREAMS a 0|XREADGROUP GROUP g bob STREAMS a $|XREADGROUP GROUP g bob STREAMS a x|XREADGROUP GROUP nope bob STREAMS a >|XREADGROUP GROUP g bob STREAMS a none > >|XREADGROUP STREAMS a >|XREADGROUP GROUP g bob STREAMS a b >|XREADGROUP COUNT 1 NOACK BLOCK 5 STREAMS a >
        |XPENDING a g|XACK a g 1|XACK a g 1 2|XACK a nope 1|XACK none g 1|XACK a g x|XACK a g|XPENDING a g|XDEL a 3|XREADGROUP GROUP g alice STREAMS a 0|XADD a 4 f v|XREADGROUP GROUP g bob NOACK STREAMS a >|XPENDING a g|XINFO GROUPS a|XACK a g 3|XPENDING a g|XPENDING a nope|XPENDING none g|XGROUP SETID a g 0|XREADGROUP GROUP g bob STREAMS a >|XPENDING a g
        |XGROUP DELCONSUMER a g bob|XPENDING a g|XGROUP DESTROY a g|XREADGROUP GROUP g bob STREAMS a >|XGROUP CREATE a g 0|XPENDING a g|XREADGROUP GROUP g bob STREAMS a a > >""",
    "claim": """XGROUP CREATE a g 0 MKSTREAM|XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XADD a 4 f v|XREADGROUP GROUP g bob COUNT 3 STREAMS a >|XCLAIM a g alice 0 1|XCLAIM a g alice 0 1 JUSTID|XCLAIM a g alice 100000 2|XCLAIM a g alice 0 2 9 3 RETRYCOUNT 7|XCLAIM a g alice 0 4|XCLAIM a g alice 0 4 FORCE|XCLAIM a g alice 0 4 FORCE JUSTID|XCLAIM a g alice x 1|XCLAIM a g alice -5 1
        |XCLAIM a g alice 0 x|XCLAIM a g alice 0 1 FOO|XCLAIM a g alice 0 1 IDLE x|XCLAIM a g alice 0 1 TIME x|XCLAIM a g alice 0 1 RETRYCOUNT x|XCLAIM a g alice 0 1 LASTID x|XCLAIM a g alice 0 1 IDLE|XCLAIM a nope alice 0 1|XCLAIM none g alice 0 1|XPENDING a g|XPENDING a g - + 10 nope|XPENDING a g - +|XPENDING a g - + x|XPENDING a g - + 10 bob x|XPENDING a g IDLE 0 - +|XPENDING a g IDLE x - + 1
        |XPENDING a g x + 1|XPENDING a g - + 0|XPENDING a g - + -1|XPENDING a g IDLE 100000 - + 10|XDEL a 2|XCLAIM a g bob 0 1 2 3|XPENDING a g|XCLAIM a g bob 0 1 LASTID 9|XINFO GROUPS a|XADD a 10 f v|XREADGROUP GROUP g bob STREAMS a >""",
    "claim next": """XGROUP CREATE a g 0 MKSTREAM|XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XADD a 4 f v|XREADGROUP GROUP g bob STREAMS a >|XAUTOCLAIM a g alice 0 0 COUNT 1|XAUTOCLAIM a g alice 0 2 COUNT 1 JUSTID|XAUTOCLAIM a g alice 0 (2 COUNT 5|XDEL a 2 4|XAUTOCLAIM a g carl 0 - COUNT 2|XAUTOCLAIM a g carl 0 3|XPENDING a g|XAUTOCLAIM a g carl 100000 0|XAUTOCLAIM a g carl x 0|XAUTOCLAIM a g carl 0 x
        |XAUTOCLAIM a g carl 0 0 COUNT 0|XAUTOCLAIM a g carl 0 0 COUNT 576460752303423488|XAUTOCLAIM a g carl 0 0 COUNT x|XAUTOCLAIM a g carl 0 0 FOO|XAUTOCLAIM a g carl 0 0 COUNT|XAUTOCLAIM a nope carl 0 0|XAUTOCLAIM none g carl 0 0|XAUTOCLAIM a g|XPENDING a g""",
    "progress": """XGROUP CREATE a g 0 MKSTREAM|XGROUP CREATE a h $|XADD a 1 f v|XADD a 2 f v|XADD a 3 f v|XADD a 4 f v|XADD a 5 f v|XINFO GROUPS a|XREADGROUP GROUP g bob COUNT 2 STREAMS a >|XINFO GROUPS a|XDEL a 4|XINFO GROUPS a|XREADGROUP GROUP g bob COUNT 1 STREAMS a >|XINFO GROUPS a|XREADGROUP GROUP g bob STREAMS a >|XINFO GROUPS a|XDEL a 1|XINFO GROUPS a|XINFO STREAM a
        |XGROUP CREATE a i 0|XGROUP CREATE a j 2|XGROUP CREATE a k 3|XGROUP CREATE a l 9|XINFO GROUPS a|XREADGROUP GROUP i bob COUNT 1 STREAMS a >|XINFO GROUPS a|XGROUP CREATE a m 2 ENTRIESREAD 99|XINFO GROUPS a|XTRIM a MAXLEN 1|XINFO GROUPS a|XINFO STREAM a|XTRIM a MAXLEN 0|XINFO GROUPS a|XINFO STREAM a""",
    "names": """XADD a 1 f v|XGROUP CREATE a g 0|XREADGROUP GROUP g bob STREAMS a >|EXPIRE a 100|COPY a b|XADD b 2 f v|XRANGE a - +|XRANGE b - +|XPENDING b g|RENAME a none|XPENDING none g|XRANGE none - +|EXISTS a|GET none|LPUSH none x|SORT none|DEL none|EXISTS none|XADD none 1 f w|XRANGE none - +""",
}

UNLIKE = (b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"inactive", b"seen-time", b"active-time", b"entries-read", b"lag")
"""Redis 7.0 miscounts the last two: test_stream_groups.py compares them with 8.8."""


def plain(answer: Any) -> Any:
    """Without what the clock says, and what only one of the two has."""
    if isinstance(answer, list) and len(answer) % 2 == 0 and any(part in UNLIKE for part in answer[::2] if isinstance(part, bytes)):
        return {name: plain(value) for name, value in zip(answer[::2], answer[1::2], strict=True) if name not in UNLIKE}
    return [plain(part) for part in answer] if isinstance(answer, list) else answer


def same(theirs: Any, ours: Any) -> bool:
    return bool(plain(theirs) == plain(ours))


def state(both: Differential) -> None:
    for key in KEYS:
        for words in (("XRANGE", key, "-", "+"), ("XINFO", "STREAM", key), ("XINFO", "GROUPS", key)):
            both.same(*words, by=same)
        for group in ("g", "h"):
            both.same("XPENDING", key, group)
            both.same("XINFO", "CONSUMERS", key, group, by=same)


@pytest.mark.parametrize("name", PICKED)
def test_picked(both: Differential, name: str) -> None:
    for line in PICKED[name].split("|"):
        both.same(*line.split(), by=same)
    state(both)
    both.owner.verify()


def arguments(chooser: random.Random, key: bytes) -> tuple[Any, ...]:
    pick = chooser.choice
    some_id = lambda: pick((f"{chooser.randrange(1, 400)}", f"{chooser.randrange(1, 400)}-{chooser.randrange(3)}", "0"))  # noqa: E731
    ids = [some_id() for _ in range(pick((1, 1, 2, 6)))]
    group, consumer = pick(("g", "g", "h")), pick(("bob", "alice", "carl"))
    count = pick(((), ("COUNT", pick((1, 2, 10)))))
    trims = (("MAXLEN", pick((0, 1, 20, 150))), ("MINID", some_id()), ("MAXLEN", "~", pick((0, 10, 90))), ("MINID", "~", some_id(), "LIMIT", pick((0, 100, 250))))
    return pick(
        (
            ("XADD", key, *pick(((), ("NOMKSTREAM",))), f"{chooser.randrange(1, 400)}-*", "f", "v"),
            ("XADD", key, some_id(), *["f", b"x" * pick((0, 1, 100))] * pick((1, 3))),
            ("XADD", key, *pick(trims), f"{chooser.randrange(1, 400)}-*", "f", "v"),
            ("XADD", key, some_id(), "f", "v"),
            ("XTRIM", key, *pick(trims)),
            ("XDEL", key, *ids),
            ("XLEN", key),
            ("XRANGE", key, pick(("-", some_id())), pick(("+", some_id())), *count),
            ("XREVRANGE", key, pick(("+", some_id())), pick(("-", some_id())), *count),
            ("XREAD", *count, "STREAMS", key, pick(KEYS[:2]), some_id(), some_id()),
            ("XGROUP", "CREATE", key, group, pick(("$", "0", some_id())), *pick(((), ("MKSTREAM",)))),
            ("XGROUP", "SETID", key, group, pick(("$", "0", some_id()))),
            ("XGROUP", pick(("DELCONSUMER", "CREATECONSUMER")), key, group, consumer),
            *[("XREADGROUP", "GROUP", group, consumer, *count, *pick(((), (), ("NOACK",))), "STREAMS", key, ">")] * 3,
            ("XREADGROUP", "GROUP", group, consumer, *count, "STREAMS", key, some_id()),
            ("XACK", key, group, *ids),
            ("XCLAIM", key, group, consumer, 0, *ids, *pick(((), ("FORCE",), ("JUSTID",), ("RETRYCOUNT", 3)))),
            ("XAUTOCLAIM", key, group, consumer, 0, some_id(), *count),
            ("XPENDING", key, group, "-", "+", 10, consumer),
            pick((("COPY", key, pick(KEYS[:2]), "REPLACE"), ("RENAME", key, pick(KEYS[:2])), ("DEL", key), ("EXPIRE", key, 1000), ("XGROUP", "DESTROY", key, group))),
        )
    )


def without_times(theirs: Any, ours: Any) -> bool:
    """XPENDING's rows tell for how long."""
    rows = [[[*row[:2], row[3]] if isinstance(row, list) and len(row) == 4 else row for row in answer] if isinstance(answer, list) else answer for answer in (theirs, ours)]
    return rows[0] == rows[1]


@pytest.mark.slow
def test_random_runs(both: Differential) -> None:
    for seed in range(scaled(3, 6)):
        chooser = random.Random(seed)
        both.reset()
        for number in range(150):
            both.same("XADD", pick_key := chooser.choice(KEYS[:2]), f"{number + 1}", "f", "v", by=same)
        both.same("XGROUP", "CREATE", pick_key, "g", "0")
        for step in range(1500):
            words = arguments(chooser, chooser.choice(KEYS[:2]))
            both.same(*words, by=without_times if words[0] == "XPENDING" else same)
            if step % 100 == 0:
                state(both)
                both.owner.tick()
        state(both)
        both.owner.verify()


@pytest.mark.parametrize("entries", [400, 3000])
def test_memory_that_ends_loses_nothing(entries: int) -> None:
    """A full shard delivers all entries: also more of them than are one group in the log."""
    with regions() as shard:
        owner = shard.create(memory_bytes=4 << 20, policy="noeviction")
        owner.command("XGROUP", "CREATE", "x", "g", "0", "MKSTREAM")
        for number in range(1, entries + 1):
            owner.command("XADD", "x", str(number), "f", "v")
        fillers = 0
        with pytest.raises(_engine.CommandError, match="used memory"):
            while True:
                owner.command("SET", f"filler{fillers}", "x" * 30)
                fillers += 1
        read = ("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "x", ">")
        assert len(owner.command(*read)[0][1]) == entries
        owner.verify()
