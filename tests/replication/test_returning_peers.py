"""A returning active-active peer neither deletes nor replaces the healthy peer's keys."""

import contextlib
import shutil
import time

import pytest

import shmcache
from cli.replication import as_text
from shmcache.persistence.lifecycle.restore import prepare
from tests.persistence.calls import keeper_call
from tests.replication.pairs import status, wait_caught_up
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.ports import free_port

pytestmark = pytest.mark.slow
FILLER = bytes(4_000)


@contextlib.contextmanager
def peers(folder=None, numbers=(1, 2), **options):
    addresses = [f"tcp://127.0.0.1:{free_port()}" for _ in numbers]
    with contextlib.ExitStack() as stack:
        found = []
        for at, number in enumerate(numbers):
            own = {"listen": addresses[at], "peers": addresses[1 - at], "node": number, "workers": 1 + at}
            own |= {"data_dir": folder / str(at), "aof": "everysec"} if folder else {}
            found.append(stack.enter_context(running_instance(**own | {"ephemeral": False} | options)))
        yield found


def connect(instance):
    return shmcache.connect(instance.url, timeout=60)


def settle(*instances):
    """Each has the others' writes, and has stored its version vector."""
    for _ in range(2):
        for instance in instances:
            wait_caught_up(instance)
        time.sleep(1.2)


def power_off(instance):
    instance.kill()
    remove_objects(instance.name)


def fill(client, name, count):
    for first in range(0, count, 50):
        client.mset({f"{{{first}}}{name}{number}": FILLER for number in range(first, first + 50)})
        time.sleep(0.002)


def test_keys_that_were_renewed_while_a_peer_was_away_stay():
    with peers() as (a, b), connect(a) as client:
        keys = [f"s{number}" for number in range(200)]
        client.hset("large", mapping=dict.fromkeys(range(2_000), 1))
        client.mset(dict.fromkeys(keys, "old"))
        settle(a, b)
        assert all(client.expire(key, 5) for key in [*keys, "large"])
        wait_caught_up(b)
        b.stop()
        assert all(client.persist(key) for key in ["large", *keys[:100]])
        client.mset(dict.fromkeys(keys[100:], "new"))
        time.sleep(5)
        b.start()
        settle(a, b)
        for instance in (a, b):
            with connect(instance) as reader:
                assert (reader.exists(*keys), reader.hlen("large")) == (200, 2_000)


def test_a_writer_does_not_evict_the_hot_keys_of_a_reader():
    with peers(memory="16MB", workers=1) as (a, b), connect(a) as writer, connect(b) as reader:
        reader.mset(hot := dict.fromkeys(map(str, range(100)), FILLER))
        wait_until(lambda: writer.dbsize() == 100)
        for turn in range(40):
            assert all(reader.get(key) for key in hot)
            fill(writer, f"cold{turn}.", 250)
        assert writer.exists(*hot) < 100


def test_a_peer_without_files_catches_up_before_it_takes_writes():
    with peers() as (a, b), connect(a) as client:
        client.sadd("set", *range(1_000))
        client.set("counter", 41)
        fill(client, "filler", 5_000)
        power_off(b)
        b.process = b.launch(**b.options)
        with wait_until(lambda: _try(b), 60) as early:
            assert (early.incr("counter"), early.sadd("set", "new")) == (42, 1)
        wait_until(lambda: (client.scard("set"), client.get("counter")) == (1_001, b"42"))


def _try(instance):
    with contextlib.suppress(shmcache.ShmcacheError):
        client = connect(instance)
        client.exists("probe")
        return client


def test_a_peer_that_reaches_no_other_serves_and_says_so():
    other = f"tcp://127.0.0.1:{free_port()}"
    with running_instance(peers=other, node=1) as alone, connect(alone) as client:
        assert client.set("key", 1)
        assert f"serving without the data of {other}" in as_text(status(alone))


def test_a_peer_does_not_wait_for_its_own_address():
    own, other = (f"tcp://127.0.0.1:{free_port()}" for _ in range(2))
    with running_instance(listen=own, peers=f"{own},{other}", node=1) as alone:
        assert f"serving without the data of {other}\n" in as_text(status(alone)) + "\n"


def test_keys_that_a_full_peer_has_deleted_do_not_return(tmp_path):
    with peers(tmp_path, memory="16MB", workers=1) as (a, b), connect(a) as client:
        fill(client, "filler", 5_000)
        client.mset(dict.fromkeys(keys := [f"key{number}" for number in range(500)], 1))
        settle(a, b)
        power_off(b)
        assert client.delete(*keys) > 400
        fill(client, "later", 500)
        kept = client.keys()
        b.start()
        settle(a, b)
        with connect(b) as returned:
            assert client.exists(*keys) == returned.exists(*keys) == 0
        assert client.exists(*kept) > 0.95 * len(kept)


def test_keys_from_before_the_peers_met_are_merged_and_stay_deleted(tmp_path):
    with peers(tmp_path, tombstone_life="1s") as pair:
        for at, instance in enumerate(pair):
            instance.stop()
            with running_instance(data_dir=tmp_path / f"plain{at}", aof="everysec") as plain:
                with connect(plain) as client:
                    client.mset({f"kept{at}": 1, f"deleted{at}": 1})
                    keeper_call(plain, "save")
        for at, instance in enumerate(pair):
            instance.start(data_dir=tmp_path / f"plain{at}", cold=True)
        settle(*pair)
        a, b = pair
        power_off(b)
        with connect(a) as client:
            assert client.delete("deleted0", "deleted1") == 2
            time.sleep(4)
            b.start(data_dir=tmp_path / "plain1", cold=False)
            settle(a, b)
            with connect(b) as returned:
                assert sorted(client.keys()) == sorted(returned.keys()) == [b"kept0", b"kept1"]


def test_a_replaced_host_does_not_bring_back_keys_from_before_the_peers_met(tmp_path):
    with peers(tmp_path, tombstone_life="1s") as (a, b):
        a.stop()
        with running_instance(data_dir=tmp_path / "plain", aof="everysec") as plain, connect(plain) as client:
            client.mset({"kept": 1, "deleted": 1})
        a.start(data_dir=tmp_path / "plain", cold=True)
        settle(a, b)
        b.stop()
        with connect(a) as client:
            assert client.delete("deleted") == 1
            time.sleep(4)
            b.start(data_dir=shutil.copytree(tmp_path / "1", tmp_path / "copy"), cold=True)
            settle(a, b)
            with connect(b) as replaced:
                assert client.keys() == replaced.keys() == [b"kept"]


def test_a_collection_that_did_not_fit_at_a_start_is_complete_or_absent(tmp_path):
    with peers(tmp_path, workers=1) as (a, b), connect(a) as client:
        for key in (keys := [f"hash{number}" for number in range(20)]):
            client.hset(key, mapping=dict.fromkeys(range(600), bytes(1_000)))
        settle(a, b)
        b.stop()
        b.start(memory="8MB", cold=True)
        settle(a, b)
        for key in client.keys("*"):
            client.hset(key, "new", 1)
        settle(a, b)
        with connect(b) as small:
            assert {small.hlen(key) for key in keys} == {0, 601}


@pytest.mark.alone
def test_the_evictions_of_a_small_peer_do_not_spread_to_one_that_returns():
    addresses = [f"tcp://127.0.0.1:{free_port()}" for _ in range(3)]
    with contextlib.ExitStack() as stack:
        group = small, large, returning = [
            stack.enter_context(
                running_instance(
                    listen=own,
                    peers=",".join(other for other in addresses if other != own),
                    node=1 + at,
                    workers=1,
                    memory="64MB" if at else "8MB",
                    ephemeral=False,
                )
            )
            for at, own in enumerate(addresses)
        ]
        with connect(large) as client:
            fill(client, "filler", 4_000)
        settle(*group)
        power_off(returning)
        returning.start()
        settle(*group)
        with connect(small) as full, connect(returning) as client:
            assert full.dbsize() < 3_000 and client.dbsize() == 4_000


def test_the_last_keys_before_a_crash_stay_deleted(tmp_path):
    with peers(tmp_path, aof="always", tombstone_life="1s") as (a, b):
        settle(a, b)
        a.stop()
        with connect(b) as client:
            client.mset({"kept": 1, "deleted": 1})
        time.sleep(2.5)
        power_off(b)
        for one in (b, a):
            one.start()
        settle(a, b)
        b.stop()
        with connect(a) as client:
            assert client.delete("deleted") == 1
            time.sleep(4)
            b.start()
            settle(a, b)
            with connect(b) as returned:
                assert client.keys() == returned.keys() == [b"kept"]


def test_a_large_peer_keeps_the_keys_that_a_returning_small_one_has_evicted(tmp_path):
    with peers(tmp_path, workers=1) as (a, b), connect(a) as client:
        b.stop()
        b.start(memory="16MB", cold=True)
        fill(client, "filler", 8_000)
        settle(a, b)
        power_off(b)
        fill(client, "later", 500)
        time.sleep(4)
        b.start()
        fill(client, "last", 500)
        settle(a, b)
        assert client.dbsize() == 9_000


@pytest.mark.parametrize("remedy", ["restore both", "empty the other"])
def test_a_restore_is_not_undone_by_the_other_peer(tmp_path, remedy):
    with peers(tmp_path) as (a, b):
        with connect(a) as client:
            client.set("precious", 1)
            settle(a, b)
            numbers = [keeper_call(one, "save")["number"] for one in (a, b)]
            client.flushall()
            settle(a, b)
        for one in (a, b):
            one.stop()
        # An operator may need several attempts.
        prepare(a.options["data_dir"], numbers[0], lambda _: None)
        a.start().stop()
        prepare(a.options["data_dir"], numbers[0], lambda _: None)
        for one in (a, b):
            one.start()
        assert all(
            "restore both" in wait_until(lambda one=one: status(one)["conflicts"])[0]["reason"]
            for one in (a, b)
        )
        b.stop()
        if remedy == "restore both":
            prepare(b.options["data_dir"], numbers[1], lambda _: None)
            b.start()
        else:
            b.start(cold=True, data_dir=tmp_path / "empty")
        settle(a, b)
        for one in (a, b):
            with connect(one) as client:
                assert client.get("precious") == b"1" and not status(one)["conflicts"]


def test_a_second_restore_into_an_empty_directory_shows_a_conflict_too(tmp_path):
    with peers(tmp_path) as (a, b):
        for turn in range(2):
            with connect(a) as client:
                client.set("precious", turn)
                settle(a, b)
                number = keeper_call(a, "save")["number"]
                client.flushall()
            settle(a, b)
            for one in (a, b):
                one.stop()
            restored = tmp_path / f"restored{turn}"
            shutil.copytree(a.options["data_dir"], restored, ignore=shutil.ignore_patterns("ancestry"))
            prepare(restored, number, lambda _: None)
            a.start(data_dir=restored, cold=True)
            b.start(cold=False)
            wait_until(lambda: status(b)["conflicts"])
            b.stop()
            b.start(cold=True, data_dir=tmp_path / f"empty{turn}")
            settle(a, b)
            with connect(b) as client:
                assert client.get("precious") == b"%d" % turn


def test_two_peers_with_one_number_show_a_conflict_until_one_gets_another():
    with peers(numbers=(1, 1)) as instances:
        for one in instances:
            assert "--node 1" in wait_until(lambda one=one: status(one)["conflicts"])[0]["reason"]
            assert not status(one)["links"][0]["caught_up"]
            with connect(one) as client:
                client.set(one.name, 1)
        time.sleep(1.2)
        instances[1].stop()
        instances[1].start(node=2)
        settle(*instances)
        for one in instances:
            with connect(one) as client:
                assert client.dbsize() == 2
