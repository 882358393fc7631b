"""Random commands, in packets, transactions and another database, are answered with the bytes that a real Redis sends."""

import contextlib
import hashlib
import random
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.instance import RunningInstance, running_instance
from tests.support.programs import program_or_skip
from tests.support.real_redis import RealRedis, real_redis
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

from .conftest import Wire
from .replies import read_reply, unordered
from .test_pipelines import Client

ELSEWHERE = {"@admin", "@blocking", "@connection", "@pubsub", "@scripting", "@transaction", "@dangerous", "@hyperloglog", "@stream"}
"""Categories of commands whose replies cannot be compared like this, or that have tests of their own."""
LEFT_OUT = {
    *("randomkey", "spop", "srandmember", "hrandfield", "zrandmember", "time", "lolwut", "dump", "object", "memory", "pubsub", "command"),
    *("scan", "hscan", "sscan", "zscan", "dbsize", "move", "swapdb"),
    # Redis before 7.4 looks at their ranges only if there is a key.
    *("bitcount", "bitpos"),
    # What was slow depends on the machine.
    "slowlog",
    # They look at their options in another order, so that another one of two errors is told.
    *("georadiusbymember", "georadiusbymember_ro", "zincrby", "zrank", "zrevrank"),
    # Beyond 2^63 Redis has no decimals left.
    *("incrbyfloat", "hincrbyfloat"),
}
KEYS = [b"k%d" % number for number in range(5)]
VALUES = [*b"a b c 1 2 0 -1 3.5 10 -inf +inf (1 [a - + nan 9223372036854775807 1e3 u8 i5 #1 100".split(), b"", b"x" * 70]
OPTIONS = b"""NX XX CH INCR GET KEEPTTL WITHSCORES LIMIT BYSCORE BYLEX REV COUNT LEFT RIGHT BEFORE AFTER MIN MAX WEIGHTS AGGREGATE SUM RANK MAXLEN AND OR XOR NOT BIT BYTE STORE ALPHA DESC BY km m
    WITHDIST WITHCOORD FROMMEMBER BYRADIUS IDX LEN REPLACE SET INCRBY OVERFLOW SAT FAIL WITHVALUES""".split()
DEADLINES = {b"EX", b"PX", b"EXAT", b"PXAT"}


@pytest.fixture(scope="module")
def peer() -> Iterator[RealRedis]:
    with real_redis(program_or_skip("redis-server")) as found:
        yield found


class Choice:
    """Always the same commands for a seed; those that both servers have."""

    def __init__(self, seed: int, ours: Wire, theirs: Wire) -> None:
        self.random = random.Random(seed)
        known = {row[0] for row in ask(ours, [[b"COMMAND"]])[0]}
        # Each start of Redis lists them in another order.
        rows = sorted((row for row in ask(theirs, [[b"COMMAND"]])[0] if row[0] in known), key=lambda row: row[0])
        self.rows = [row for row in rows if row[0].decode() not in LEFT_OUT and b"expire" not in row[0] and b"setex" not in row[0] and not {kind[1:] for kind in row[6]} & ELSEWHERE]

    def command(self) -> list[bytes]:
        pick = self.random
        name, arity, _, first, last = pick.choice(self.rows)[:5]
        count = arity - 1 if arity > 0 else pick.choice([0, 0, 0, 1, 2]) - arity - 1
        words = [name]
        for at in range(1, count + 1):
            is_key = first and at >= first and (last < 0 or at <= last)
            words.append(pick.choice(KEYS if is_key and pick.random() < 0.97 else VALUES if pick.random() < 0.7 else OPTIONS))
        return words


def ask(wire: Wire, commands: list[list[bytes]]) -> list[Any]:
    """Their replies, sent in one packet."""
    wire.send(b"".join(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words) for words in commands))
    return [read_reply(wire) for _ in commands]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("how", ["packets", "transactions", "database"])
@pytest.mark.parametrize("resp", [2, 3])
def test_random_commands(how: str, resp: int, single: RunningInstance, peer: RealRedis) -> None:
    with contextlib.closing(Wire(single.resp_port)) as ours, contextlib.closing(Wire(peer.port)) as theirs:
        compare(how, resp, ours, theirs)


def compare(how: str, resp: int, ours: Wire, theirs: Wire) -> None:
    choice = Choice(resp, ours, theirs)
    for one in (ours, theirs):
        ask(one, [[b"HELLO", b"%d" % resp], [b"FLUSHALL"], [b"SELECT", b"3" if how == "database" else b"0"]])
    for _ in range(scaled(150, 400)):
        commands = [choice.command() for _ in range(choice.random.randint(1, 12))]
        if how == "transactions":
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        for words, found, expected in zip(commands, ask(ours, commands), ask(theirs, commands), strict=True):
            assert unordered(found) == unordered(expected), (words, commands)
        if choice.random.random() < 0.05:
            for one in (ours, theirs):
                ask(one, [[b"DEL", *KEYS]])


SCRIPTS = ["return redis.call('INCR', KEYS[1])", "return redis.call('GET', KEYS[1])", "return redis.call('GET', ARGV[1])"]
# `S`, `L` and `H` stand for a random key of a string, a list and a hash.
READS = ["GET S"] * 6 + "STRLEN S, EXISTS L, LLEN L, LRANGE L -2 -1, HGET H 1, HLEN H, GET L, MGET S S, EXISTS S L H".split(", ")
WRITES = ["SET S N", "INCR S"] * 3 + "GETDEL S, RPUSH L N, LPOP L, HSET H 1 N, HINCRBY H N 1, SETNX S N, SET S N GET".split(", ")
RARE = [
    *"MSET S N S N, DEL S L, RENAME S S, COPY L L REPLACE, LMOVE L L LEFT RIGHT, MOVE S 1, SELECT 1, SELECT 0, SELECT 0".split(", "),
    *"RPUSH L <large>, HSET H <large>, BLPOP L 0.001, PING, DBSIZE, PUBLISH news 1, SCRIPT FLUSH, WATCH S, GET".split(", "),
    *(f"{name} <{name}{number}> 1 S S" for name in ("EVAL", "EVALSHA") for number in range(len(SCRIPTS))),
    "EVAL_RO <EVAL1> 1 S",
]
WORDS = {
    "<large>": [b"%0100d" % number for number in range(700)],
    **{f"<EVAL{number}>": [text.encode()] for number, text in enumerate(SCRIPTS)},
    **{f"<EVALSHA{number}>": [hashlib.sha1(text.encode()).hexdigest().encode()] for number, text in enumerate(SCRIPTS)},
}


def random_pipeline(pick: random.Random) -> list[list[bytes]]:
    """The shares of writes and of distinct keys vary, so that every kind of wave occurs."""
    keys, writes, rare = pick.choice([3, 30, 300]), pick.choice([0.01, 0.1, 0.5]), pick.choice([0, 0.02, 0.3])

    def words(word: str) -> list[bytes]:
        number = pick.randrange(keys)
        if word in ("S", "L", "H"):
            return [b"%b%b%d" % (b"{%d}" % (number % 5) if number % 2 else b"", word.encode(), number)]
        return [b"%d" % number] if word == "N" else WORDS.get(word, [word.encode()])

    lines: list[str] = []
    for _ in range(pick.choice([3, 20, 200])):
        if pick.random() < rare / 4:
            lines += ["MULTI", *pick.choices(READS + WRITES, k=pick.randint(1, 3)), "EXEC"]
        else:
            lines.append(pick.choice(RARE if pick.random() < rare else WRITES if pick.random() < writes else READS))
    return [[one for word in line.split() for one in words(word)] for line in lines]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("workers", [3, 1])
def test_random_pipelines(workers: int, peer: RealRedis) -> None:
    pick = random.Random(run_seed())
    with (
        running_instance(workers=workers, resp="127.0.0.1:0", memory="256MB") as server,
        contextlib.closing(Client(server.resp_port)) as ours,
        contextlib.closing(Client(peer.port)) as theirs,
    ):
        # Redis ends a blocked command only at its next tick.
        theirs.pipeline(("FLUSHALL",), ("SCRIPT", "FLUSH"), ("CONFIG", "SET", "hz", 500))
        for _ in range(scaled(100, 1000)):
            commands = random_pipeline(pick)
            for at, replies in enumerate(zip(ours.pipeline(*commands), theirs.pipeline(*commands), strict=True)):
                assert replies[0] == replies[1], [words[:5] for words in commands[: at + 1]]
