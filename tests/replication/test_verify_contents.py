"""`shmcache verify` compares the replies for large collections, not their stored subkeys."""

import json

import msgpack
import pytest
import typer

import shmcache
from cli.replication import verify
from shmcache.errors import ResponseError
from shmcache.protocol.wire import codec
from shmcache.replication.verification import contents, verifying
from tests.replication.pairs import pair, wait_equal
from tests.support.peer_sites import Site, connect, heal

SIZE = 100
CHANGES = [
    ("hash", f"HSET hash {SIZE // 2} other"),
    ("hash", "HPEXPIREAT hash 9999999999999 FIELDS 1 7"),
    ("set", "SREM set 7; SADD set other"),
    ("set", "DEL set"),
    ("set", "SET set string"),
    ("zset", f"ZINCRBY zset 1 {SIZE}"),
    ("list", "LSET list -1 other"),
    ("list", "RPUSH list more"),
    ("stream", "DEL stream"),
    ("stream", f"XDEL stream {SIZE}"),
    ("stream", f"XCLAIM stream group me 0 {SIZE}"),
    ("stream", "XGROUP CREATECONSUMER stream group other"),
    ("stream", "XGROUP SETID stream group 5"),
]
ALL = [(kind.encode(), kind) for kind in ("hash", "set", "zset", "list", "stream")]


def fill(ask):
    for number in range(1, SIZE + 1):
        element = str(number).rjust(2100 * (number == 1))
        ask("HSET", "hash", element, number)
        ask("SADD", "set", element)
        ask("ZADD", "zset", number, element)
        ask("RPUSH", "list", element)
        ask("XADD", "stream", number, "field", number)
    ask("XGROUP", "CREATE", "stream", "group", 0)
    ask("XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream", ">")


def executor(site):
    return lambda commands: codec.decode_results(site.owners[0].execute(msgpack.packb(commands), 0))


@pytest.mark.parametrize(("kind", "change"), CHANGES)
def test_one_differing_element_is_found(kind, change):
    with Site(1) as here, Site(2) as there:
        connect(here, there)
        fill(here)
        heal(here, there)
        assert contents.differing(ALL, executor(here), executor(there)) == []
        for command in change.split(";"):
            there(*command.split())
        assert contents.differing(ALL, executor(here), executor(there)) == [(kind.encode(), kind)]


def test_equal_refusals_do_not_count_as_equal_contents():
    def refuse(commands):
        return [ResponseError("DENIED", "no permission")] * len(commands)

    with pytest.raises(ResponseError, match="no permission"):
        contents.differing(ALL, refuse, refuse)


def test_verify_names_a_collection_whose_entries_are_equal_but_whose_replies_differ(monkeypatch, capsys):
    """As on an earlier release that has merged two collections. This one is in database 3."""

    def run():
        with pytest.raises(typer.Exit) as ended:
            verify(two.name, as_json=True)
        return ended.value.exit_code, json.loads(capsys.readouterr().out)["differences"]

    def with_merged_set(collections, here, there):
        def merged(commands):
            return [
                reply + 1 if command[0] == "SCARD" else reply
                for command, reply in zip(commands, there(commands), strict=True)
            ]

        return differing(collections, here, merged)

    differing = contents.differing
    monkeypatch.setattr(verifying, "_PAUSE_S", 0)
    with pair({"workers": 2}) as (one, two), shmcache.connect(one.url, db=3) as client:
        fill(client.execute_command)
        wait_equal(one, two)
        assert run() == (0, [])
        monkeypatch.setattr(contents, "differing", with_merged_set)
        code, (difference,) = run()
    assert (code, difference["key"][-3:], difference["what"]) == (1, "set", "other elements")


def test_a_key_that_is_written_all_the_time_differs_only_if_it_is_not_replicated(monkeypatch):
    monkeypatch.setattr(verifying, "_PAUSE_S", 0)
    with pair() as (primary, replica), shmcache.connect(primary.url) as client:
        client.set("hot", 0)
        wait_equal(primary, replica)
        here, there = (verifying.local_side(one.name) for one in (primary, replica))
        first = {}

        def after_a_write(call, arguments):
            client.with_options(ack=1).incr("hot")
            return here.ask(call, arguments)

        def after_a_write_there(call, arguments):
            after_a_write(call, arguments | {"shard": 0})
            return there.ask(call, arguments)

        def frozen(call, arguments):
            return first.setdefault((call, arguments["shard"]), after_a_write_there(call, arguments))

        busy = verifying.Side(here.shards, after_a_write)
        found = verifying.compare(busy, verifying.Side(there.shards, after_a_write_there), 10)
        assert (found.slots_differing, found.differences) == (0, [])
        found = verifying.compare(busy, verifying.Side(there.shards, frozen), 10)
        assert (found.slots_differing, [each.key for each in found.differences]) == (1, [b"hot"])
