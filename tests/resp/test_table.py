"""COMMAND says of each command, and subcommand, what a real Redis says of it."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from shmcache.protocol.commands import TABLE
from shmcache.protocol.subcommands import SUBCOMMANDS
from shmcache.server.gateway import catalogue  # noqa: F401 (registers the commands)
from shmcache.server.gateway.rows import ROWS
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis

NOT_IN_TRANSACTIONS = {"replicaof", "slaveof"}
NOT_IN_SCRIPTS = {"blmpop", "bzmpop"}
SHARD_CHANNELS = {"spublish", "ssubscribe", "sunsubscribe"}
"""They stand where keys do in a cluster of Redis."""
LATER_OPTIONS = {"zrank", "zrevrank"}
"""With one of Redis 7.2."""


@pytest.fixture(scope="module")
def peer() -> Iterator[redis.Redis]:
    with real_redis(program_or_skip("redis-server")) as found:
        yield found.client


def ask(client: redis.Redis, *words: Any) -> Any:
    """The reply, as RESP2 has it and without what redis-py makes of it; the text of an error."""
    connection = client.connection_pool.get_connection()
    try:
        connection.send_command(*words)
        return plain(connection.read_response())
    except redis.ResponseError as error:
        return str(error)
    finally:
        client.connection_pool.release(connection)


def plain(reply: Any) -> Any:
    if isinstance(reply, dict):
        return [plain(part) for pair in reply.items() for part in pair]
    if isinstance(reply, list | set | frozenset | tuple):
        return [plain(part) for part in reply]
    return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply


def mapped(pairs: list[Any]) -> dict[Any, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def rows(client: redis.Redis) -> dict[str, list[Any]]:
    """All that COMMAND INFO tells, of subcommands too, in a form that can be compared; without tips."""
    found = {}
    todo = ask(client, "COMMAND")
    while todo:
        name, arity, flags, first, last, step, categories, _, specs, parts = todo.pop()
        todo += parts
        keys = [{word: told for word, told in mapped(spec).items() if word != "notes"} for spec in specs]
        found[name] = [arity, set(flags), (first, last, step), set(categories), [{**spec, "flags": set(spec["flags"])} for spec in keys]]
    return found


def test_rows_beside_a_real_redis(client: redis.Redis, peer: redis.Redis) -> None:
    ours, theirs = rows(client), rows(peer)
    for name in NOT_IN_TRANSACTIONS:
        theirs[name][1].add("no_multi")
    for name in NOT_IN_SCRIPTS:
        theirs[name][1].add("noscript")
    for name in SHARD_CHANNELS:
        theirs[name][2:] = [(0, 0, 0), theirs[name][3], []]
    for name in LATER_OPTIONS:
        theirs[name][0] = -3
    both = ours.keys() & theirs.keys()
    assert len(both) > 270
    assert {name: ours[name] for name in both} == {name: theirs[name] for name in both}


def test_groups_beside_a_real_redis(client: redis.Redis, peer: redis.Redis) -> None:
    """`help @hash` of redis-cli goes by them."""
    ours, theirs = ({name: mapped(told) for name, told in mapped(ask(one, "COMMAND", "DOCS")).items()} for one in (client, peer))
    both = ours.keys() & theirs.keys()
    assert {name: ours[name]["group"] for name in both} == {name: theirs[name]["group"] for name in both}
    assert all(told["summary"] for told in ours.values())
    assert mapped(mapped(ours["config"]["subcommands"])["config|get"])["summary"]


LISTS = ["", "FILTERBY PATTERN config*", "FILTERBY PATTERN h*all", "FILTERBY ACLCAT scripting", "FILTERBY ACLCAT nosuch", "FILTERBY MODULE json"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", LISTS)
def test_lists_beside_a_real_redis(words: str, client: redis.Redis, peer: redis.Redis) -> None:
    """Subcommands are in them."""
    ours, theirs = (set(ask(one, "COMMAND", "LIST", *words.split())) for one in (client, peer))
    common = rows(client).keys() & rows(peer).keys()
    assert ours & common == theirs & common
    assert ask(client, "COMMAND", "COUNT") == len(ask(client, "COMMAND"))


REQUESTS = [
    "SET k v", "SET k v GET", "SET k v EX 10", "GET k", "DEL a b", "UNLINK a", "MSET a 1 b 2", "MSETNX a 1 b 2", "BITFIELD k GET u8 0", "BITFIELD k SET u8 0 1",
    "BITOP AND d a b", "COPY a b", "RENAME a b", "LMOVE a b LEFT LEFT", "BLPOP a b 0", "LMPOP 2 a b LEFT", "BLMPOP 0 2 a b LEFT", "ZUNIONSTORE d 2 a b", "ZUNION 2 a b",
    "ZRANGESTORE d a 0 1", "SINTERSTORE d a b", "SINTERCARD 2 a b", "SORT k", "SORT k STORE d", "SORT k BY w* GET o* STORE d STORE e", "GEORADIUS k 1 1 1 m STORE d",
    "GEORADIUSBYMEMBER k m 1 m STOREDIST d", "GEOSEARCHSTORE d k FROMMEMBER m BYRADIUS 1 m", "PFCOUNT a b", "PFMERGE a b", "EVAL x 2 a b c", "EVAL_RO x 1 a", "EVAL x 0",
    "FCALL f 1 a", "EXPIRE k 1", "TTL k", "EXISTS a b", "OBJECT ENCODING k", "MEMORY USAGE k", "WATCH a b", "PING", "NOSUCH a", "GET", "GET a b", "CONFIG GET x", "SPUBLISH c m", "SCRIPT LOAD x",
]  # fmt: skip


@pytest.mark.slow_after_first
@pytest.mark.parametrize("request_", REQUESTS)
def test_keys_beside_a_real_redis(request_: str, client: redis.Redis, peer: redis.Redis) -> None:
    """Which arguments are keys, and what becomes of each."""
    for part in ("GETKEYS", "GETKEYSANDFLAGS"):
        ours, theirs = (ask(one, "COMMAND", part, *request_.split()) for one in (client, peer))
        assert ours == theirs


WRONG = [
    "COMMAND FOO", "COMMAND COUNT x", "COMMAND LIST x", "COMMAND LIST FILTERBY FOO x", "COMMAND GETKEYS", "COMMAND INFO nosuch", "COMMAND DOCS nosuch", "CONFIG FOO", "CONFIG GET",
    "CONFIG SET a", "CONFIG SET a b c", "ACL CAT a b", "PUBSUB CHANNELS a b", "CONFIG RESETSTAT x", "CONFIG HELP x", "CLIENT FOO", "CLIENT ID x", "CLIENT KILL", "SLOWLOG FOO", "SLOWLOG LEN x", "SLOWLOG GET 1 2", "SLOWLOG GET -2",
    "LATENCY FOO", "LATENCY HISTORY", "LATENCY HELP x", "PUBSUB FOO", "PUBSUB NUMPAT x", "MEMORY FOO", "MEMORY USAGE", "SCRIPT FOO", "SCRIPT KILL x", "FUNCTION FOO",
    "FUNCTION KILL x", "CLUSTER FOO", "CLUSTER MEET 1 2", "OBJECT FOO k", "OBJECT ENCODING", "CONFIG", "ACL", "OBJECT", "READWRITE x",
]  # fmt: skip


@pytest.mark.slow_after_first
@pytest.mark.parametrize("request_", WRONG)
def test_wrong_subcommands_beside_a_real_redis(request_: str, client: redis.Redis, peer: redis.Redis) -> None:
    assert ask(client, *request_.split()) == ask(peer, *request_.split())


@pytest.mark.parametrize("name", ["ACL", "CLIENT", "COMMAND", "CONFIG", "FUNCTION", "LATENCY", "MEMORY", "MODULE", "PUBSUB", "SCRIPT", "SLOWLOG", "OBJECT", "XGROUP", "XINFO"])
def test_help(name: str, client: redis.Redis, peer: redis.Redis) -> None:
    """It begins as that of Redis, and tells of each subcommand, with arguments where Redis has some."""
    ours, theirs = (ask(one, name, "HELP") for one in (client, peer))
    assert ours[0] == theirs[0]
    ours, theirs = ({line.split()[0]: " " in line for line in text[1:] if not line.startswith(" ")} for text in (ours, theirs))
    assert theirs.items() <= (ours | {"LIST": theirs.get("LIST")}).items()


@pytest.mark.parametrize("name", ["CLUSTER", "DEBUG"])
def test_help_tells_of_what_there_is(name: str, client: redis.Redis) -> None:
    lines = [line.split() for line in ask(client, name, "HELP")[1:] if not line.startswith(" ")]
    assert len(lines) > 8
    for part, *arguments in (line for line in lines if line[0] not in ("REPLICAS", "SLAVES")):  # they need --resp-cluster
        assert not re.search(r"unknown subcommand|wrong number|cluster support", str(ask(client, name, part, *("0" for _ in arguments))))


def test_rows_are_answered_and_tested() -> None:
    """What neither the engine nor a worker carries out has a function that `answers` marks; and the tests name each command."""
    of_port = {"DISCARD", "EXEC", "MULTI", "PUBLISH", "SELECT", "SPUBLISH", "UNWATCH", "WAITAOF", "WATCH"}
    of_port |= {f"{kind}{undo}SUBSCRIBE" for kind in ("", "P", "S") for undo in ("", "UN")}
    assert {row.name for row in ROWS.values() if row.handler is None and row.name not in TABLE} == of_port
    marked = {name: row.parts.keys() - {""} for name, row in ROWS.items() if row.parts}
    marked["CLIENT"] |= {"SETINFO", "SHM"}  # the port answers them
    assert marked == {name: parts.keys() - {"HELP"} for name, parts in SUBCOMMANDS.items() if ROWS[name].handler}
    texts = " ".join(path.read_text() for path in Path(__file__).parents[1].rglob("*.py"))
    assert ROWS.keys() - re.findall(r"[A-Z][A-Z_-]+", texts.upper()) == set()


@pytest.mark.parametrize("name", sorted(SUBCOMMANDS.keys() - {"SENTINEL"}))
def test_subcommands_are_answered(name: str, client: redis.Redis) -> None:
    """SENTINEL needs a cluster: see tests/cluster/test_sentinel.py."""
    for part in SUBCOMMANDS[name].values():
        found = ask(client, name, part.name, *("0" for _ in range(2, abs(part.arity))))
        assert not re.search("unknown (sub)?command|internal:", str(found)), part


def test_there_is_no_debugger_of_scripts(client: redis.Redis) -> None:
    assert ask(client, "SCRIPT", "DEBUG", "NO") == "OK"
    assert "debugger is not supported" in ask(client, "SCRIPT", "DEBUG", "YES")
