"""`min-replicas-to-write` refuses only writes, and only writes wait for replicas or the disk."""

import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from shmcache.errors import NotEnoughReplicas, NotReplicated, ReadOnly
from tests.replication.pairs import primary, replica
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

LIBRARY = """#!lua name=library
redis.register_function{function_name='get', flags={'no-writes'},
                        callback=function(keys) return redis.call('GET', keys[1]) end}
redis.register_function('may_write', function() return 1 end)
"""
GET_BOTH = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
SET = "return redis.call('SET', KEYS[1], 'new')"


@pytest.fixture(scope="module")
def instance():
    with primary(workers=2, resp="127.0.0.1:0") as found, redis.Redis(port=found.resp_port) as admin:
        admin.mset({"a": "1", "b": "2"})
        admin.function_load(LIBRARY)
        # The engine runs a script that it has seen by a faster path.
        admin.eval(SET, 1, "c")
        admin.config_set("min-replicas-to-write", 1)
        yield found


@pytest.fixture(params=["shm", "tcp", "resp"])
def client(request, instance):
    if request.param == "resp":
        found = redis.Redis(port=instance.resp_port)
    else:
        found = shmcache.connect(instance.url if request.param == "shm" else instance.tcp)
    with found:
        yield found
        assert found.mget("a", "b") == [b"1", b"2"]


def refused(client):
    if isinstance(client, redis.Redis):
        return pytest.raises(redis.ResponseError, match="NOREPLICAS")
    return pytest.raises(NotEnoughReplicas)


def test_transactions_and_scripts_that_only_read_are_served(client):
    assert client.pipeline(transaction=True).get("a").get("b").execute() == [b"1", b"2"]
    assert client.pipeline(transaction=True).get("a").strlen("a").execute() == [b"1", 1]
    assert client.eval(GET_BOTH, 2, "a", "b") == [b"1", b"2"]
    assert client.evalsha(client.script_load(GET_BOTH), 2, "b", "a") == [b"2", b"1"]
    assert client.eval("#!lua flags=no-writes\nreturn 1", 0) == 1
    assert client.fcall("get", 1, "a") == b"1"
    transaction = client.pipeline(transaction=True).eval(GET_BOTH, 2, "a", "b").get("a")
    assert transaction.execute() == [[b"1", b"2"], b"1"]


def test_whatever_writes_is_refused(client):
    for write in (
        lambda: client.set("a", "new"),
        lambda: client.eval(SET, 1, "a"),
        lambda: client.eval(SET, 1, "c"),
        lambda: client.eval("return redis.call('FLUSHALL')", 0),
        lambda: client.eval("#!lua\nreturn 1", 0),
        lambda: client.fcall("may_write", 0),
        lambda: client.function_delete("library"),
        lambda: client.pipeline(transaction=True).get("a").set("b", "new").execute(),
        lambda: client.pipeline(transaction=True).eval("return 1", 0).set("b", "new").execute(),
        lambda: client.pipeline(transaction=False).eval("return 1", 1, "a").eval(SET, 1, "a").execute(),
    ):
        with refused(client):
            write()
    caught = client.eval("return redis.pcall('SET', KEYS[1], 'new').err", 1, "a")
    assert caught.startswith(b"NOREPLICAS")


def test_a_replica_with_the_same_option_says_readonly():
    with (
        primary() as one,
        replica(one, min_replicas_to_write=1) as two,
        shmcache.connect(two.url) as client,
    ):
        assert client.eval("return 1", 0) == 1
        with pytest.raises(ReadOnly):
            client.set("a", "new")


@pytest.fixture(scope="module")
def lonely():
    """Its writes wait for a replica that never comes."""
    with primary(workers=2, resp="127.0.0.1:0", ack="1", ack_timeout=20) as found:
        with redis.Redis(port=found.resp_port) as admin:
            for write in (lambda: admin.mset({"a": "1", "b": "2"}), lambda: admin.function_load(LIBRARY)):
                with contextlib.suppress(redis.ResponseError):
                    write()
        yield found


@pytest.mark.parametrize("way", ["url", "tcp", "resp"])
def test_only_a_write_waits_for_acknowledgements(lonely, way):
    is_redis = way == "resp"
    with redis.Redis(port=lonely.resp_port) if is_redis else shmcache.connect(getattr(lonely, way)) as client:
        test_transactions_and_scripts_that_only_read_are_served(client)
        assert len(client.function_list()) == 1
        assert client.function_dump()
        assert client.fcall("may_write", 0) == 1
        with client.pipeline(transaction=True) as watching:
            watching.watch("a")
            watching.multi()
            assert watching.eval("return 1", 0).get("b").execute() == [1, b"2"]
        for write in (
            lambda: client.eval(SET, 1, "c"),
            lambda: client.eval("return redis.call('DEL', KEYS[1], KEYS[2])", 2, "{a}none", "{b}none"),
            lambda: client.pipeline(transaction=True).get("a").delete("{b}none").execute(),
            lambda: client.eval("redis.call('SELECT', 5) redis.call('FLUSHDB')", 0),
            lambda: client.setnx("a", "unchanged"),
        ):
            with pytest.raises((NotReplicated, redis.ResponseError), match="applied locally"):
                write()


def test_a_script_that_reads_does_not_share_the_fate_of_other_clients_writes(lonely):
    requests = [b"SET c 1", b'EVAL "return 1" 1 c', b"EVAL \"return redis.call('DEL', KEYS[1])\" 1 c"] * 4
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", lonely.resp_port)
        files = [stack.enter_context(socket.create_connection(address, 60)) for _ in requests]
        for _ in range(5):
            with stopped(lonely.child_pid("gateway")):
                for file, request in zip(files, requests, strict=True):
                    file.sendall(request + b"\r\n")
            replies = [file.recv(1000).split()[0] for file in files]
            assert replies == [b"-NOTREPLICATED", b":1", b"-NOTREPLICATED"] * 4


def test_only_a_write_waits_for_the_disk(tmp_path):
    with (
        running_instance(data_dir=str(tmp_path), aof="always") as instance,
        shmcache.connect(instance.url, timeout=60) as client,
        shmcache.connect(instance.url, timeout=60) as writer,
        ThreadPoolExecutor(1) as pool,
        stopped(instance.child_pid("keeper")),
    ):
        held = pool.submit(writer.set, "a", "1")
        wait_until(lambda: client.get("a"))
        assert client.evalsha(client.script_load(GET_BOTH), 2, "a", "a") == [b"1", b"1"]
        assert client.function_list() == []
        assert not held.done()
