"""One worker, several, and a real Redis answer alike, whatever shards the keys of a command lie in."""

import json
import os
import random
import re
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.seeds import run_seed
from tests.support.stories import SCRIPT, Step, Teller, difference, shortened, story
from tests.support.tiers import scaled

WORKERS = (1, 2, 3, 7)
STEPS = 40
STORIES = int(os.environ.get("STORIES", scaled(16, 600)))
"""Some 120 commands each."""

KINDS = {
    "keys that wait are named twice": "RPUSH {t}l 1 2 3|ZADD z1 1 a;BLMPOP 1 3 {t}l {t}l l2 RIGHT;BZMPOP 1 3 z3 z3 z1 MIN;LRANGE {t}l 0 -1",
    "waiting for keys of several shards": "?BLPOP l1 l2 l3 0|RPUSH l2 a b;?BLMOVE l1 l2 LEFT LEFT 0|RPUSH l1 a;?BZPOPMIN z1 z2 0|ZADD z2 1 a;KEYS *",
    "transactions that need more than their keys": """RPUSH {t}l 2 1|MSET s1 4 s2 3|GEOADD g1 13 38 Rome;MULTI|SORT_RO {t}l BY s* GET # GET s*|EXEC;MULTI|SORT {t}l BY s* STORE l1|EXEC;
        MULTI|GEORADIUSBYMEMBER g1 Rome 9 km STORE g3|EXEC;MULTI|GET s1|SORT l2 BY nosort GET s* STORE u2|EXEC""",
    "scripts one after the other": "script 0 SET s1 1,RPUSH l2 a|script 1 u1 GET s1,LPOP l2|script 3 l1 l2 l3 LRANGE l2 0 -1|GET s1",
    "emptied by a script": "SELECT 2|SET s1 a|SELECT 1|SET s1 a|SET s3 c|SELECT 0|MSET s1 b s2 b s3 b;script 1 s1 SELECT 1,FLUSHDB,DBSIZE,SELECT 0,DBSIZE;script 0 SET s1 c,FLUSHALL,SET s2 d,DBSIZE;KEYS *|DBSIZE",
    "exchanged by a script": "MSET s1 a s2 a l1 a|SELECT 2|MSET s1 b s3 b|SELECT 0;script 0 SWAPDB 0 2,GET s1,KEYS *;script 1 s1 SWAPDB 1 1,SWAPDB 0 99,SWAPDB x 0,SWAPDB 0;MGET s1 s2 s3",
    "emptied in a transaction": "MSET s1 a s2 a s3 a;MULTI|DBSIZE|FLUSHALL|SET s1 b|DBSIZE|EXEC;SELECT 1|MSET s1 a s2 a;MULTI|FLUSHDB|RANDOMKEY|SELECT 0|DBSIZE|FLUSHDB NONSENSE|EXEC",
    "exchanged in a transaction": "MSET s1 a s2 a l1 a;MULTI|SET s3 a|SWAPDB 0 1|DBSIZE|SELECT 1|MGET s1 s2 s3|DBSIZE|SWAPDB 0 16|EXEC;SELECT 0|DBSIZE",
    "watched keys of several shards": "WATCH s1 s2 s3;=SET s3 b;MULTI|FLUSHALL|SET s1 a|EXEC;WATCH s1 s2 s3;MULTI|FLUSHALL|SET s1 a|EXEC",
    "what is wrong is told alike": "SET s1 a|RENAMENX s2 s1|RENAME s2 s1;LMPOP 3 l1 l2 RIGHT|ZMPOP 3 z1 z2 MIN;XREAD STREAMS x1 x2 0|XREAD COUNT x STREAMS x1 x2 0 0|XREADGROUP GROUP one me STREAMS x1 x2 x3",
    "a read of several streams that fails delivers nothing": "XADD x1 1-1 a b|XGROUP CREATE x1 one 0|XADD x2 1-1 a b|XADD x3 1-1 a b|XGROUP CREATE x3 one 0|SET s1 a;"
    + "|".join(f"XREADGROUP GROUP one me STREAMS x1 {rest}|XPENDING x1 one" for rest in ("x2 > >", "s1 > >", "u1 > 0", "x3 > x", "x3 > $", "x3 > >")),
    "weights with a zero byte": "SETRANGE s1 1 b|SADD u1 1 2|SORT u1 BY s* GET s*",
    "names that are options elsewhere": "ZADD z1 1 a|SADD WITHSCORES b|ZUNION 2 z1 WITHSCORES|ZUNION 2 z1 WITHSCORES WITHSCORES|SET IDX a|LCS IDX IDX|GEOADD g1 13 38 WITHCOORD|GEOSEARCH g1 FROMMEMBER WITHCOORD BYRADIUS 1 km",
}
"""Each kind of difference that there was: steps between `;`, their commands between `|`. `?`: the first waits while the other client goes on; `=`: the other client's."""


def parsed(text: str) -> list[Step]:
    steps: list[Step] = []
    for step in text.split(";"):
        commands = [_words(line.strip(" ?=\n")) for line in step.split("|")]
        steps.append(("waits" if "?" in step else "packet", int("?" in step or "=" in step), commands))
    return steps


def _words(line: str) -> list[str]:
    words = line.split()
    if words[0] != "script":
        return words
    end = 2 + int(words[1])
    return ["EVAL", SCRIPT, *words[1:end], json.dumps([one.split() for one in " ".join(words[end:]).split(",")])]


@pytest.fixture(scope="module")
def tellers(redis_server_program: str) -> Iterator[dict[str, Teller]]:
    with ExitStack() as stack:
        ports = {"redis": stack.enter_context(real_redis(redis_server_program)).port}
        for workers in WORKERS:
            ports[f"{workers} workers"] = stack.enter_context(running_instance(workers=workers, resp="127.0.0.1:0", log_level="warning")).resp_port
        found = {name: Teller(port) for name, port in ports.items()}
        yield found
        for teller in found.values():
            teller.close()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("kind", KINDS)
def test_kinds(kind: str, resp: int, tellers: dict[str, Teller]) -> None:
    """What once was not the same."""
    found = difference(tellers, parsed(KINDS[kind]), resp)
    assert found is None, found


def compare(tellers: dict[str, Teller], seed: int) -> int:
    """How many commands were told."""
    pick = random.Random(seed)
    resp, steps = pick.choice([2, 3]), story(pick, STEPS)
    if (found := difference(tellers, steps, resp)) is not None:
        short = shortened(tellers, steps, resp)
        # A documented difference: creating a stream's group or consumer fails a WATCH.
        if not ("'WATCH'" in str(short) and re.search("XGROUP|XREADGROUP|XCLAIM|XAUTOCLAIM", str(short))):
            pytest.fail(f"seed {seed}, RESP{resp}: {found}\nshortened: {short}", pytrace=False)
    return sum(len(commands) for _, _, commands in steps)


@pytest.mark.slow
@pytest.mark.timeout(scaled(180, 3600))
def test_random_stories(tellers: dict[str, Teller]) -> None:
    """Commands, transactions, scripts, clients that wait, in three databases: the same replies, and the same data at the end."""
    first = scaled(0, run_seed())
    print(f"seeds from {first} on")
    assert sum(compare(tellers, first + number) for number in range(STORIES)) > 1_000
