"""Client-side caching: who is told that a key is invalid."""

import os
import signal
import socket

import pytest
import redis
from redis.cache import CacheConfig

import shmcache
from tests.resp.replies import read_reply
from tests.support.instance import wait_until
from tests.support.signals import suspend

from .conftest import Wire


def invalid(*keys: str) -> bytes:
    return b">2\r\n$10\r\ninvalidate\r\n*%d\r\n" % len(keys) + b"".join(b"$%d\r\n%b\r\n" % (len(key), key.encode()) for key in keys)


ALL = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


@pytest.fixture
def tracked(wire, client):
    """A connection in RESP3 that sends lines and sees exact replies."""
    one = wire()
    read_reply(one.send(b"hello 3\r\n"))

    def ask(line: str, *answers: bytes) -> Wire:
        one.ask(line.encode() + b"\r\n" if line else b"", b"".join(answers))
        return one

    return ask


OK = b"+OK\r\n"


def test_own_changes_are_told_with_the_reply(tracked, client, wire):
    """Behind it, but before the client can ask its cache: it looks whether there is more to read, and does not wait. Also while others keep the gateway busy."""
    tracked("client tracking on", OK)
    others = wire()
    for change in ["set k 2", "flushall"] * 50:
        client.set("k", 1)
        tracked("get k", b"$1\r\n1\r\n")
        others.send(b"echo x\r\n" * 2_000)
        assert tracked(change, OK).socket.recv(100, socket.MSG_DONTWAIT) in (invalid("k"), ALL)
        others.ask(b"", b"$1\r\nx\r\n" * 2_000)
    client.set("k", 1)
    tracked("get k", b"$1\r\n1\r\n")
    tracked("multi", OK)
    tracked("incr k", b"+QUEUED\r\n")
    tracked("exec", b"*1\r\n:2\r\n", invalid("k"))
    for number in range(20):
        tracked("llen {k}", b":%d\r\n" % number)
        one = tracked("blmove {k}1 {k} left left 0")
        wait_until(lambda: client.info("clients")["blocked_clients"] == 1)
        client.rpush("{k}1", "x")
        one.ask(b"", b"$1\r\nx\r\n" + invalid("{k}"))


@pytest.mark.alone
def test_default_mode(tracked, client):
    tracked("client tracking on", OK)
    client.set("k", 1)
    tracked("get k", b"$1\r\n1\r\n")
    client.set("k", 2)
    tracked("", invalid("k"))
    # Told once, until it is read again.
    client.set("k", 3)
    tracked("ping", b"+PONG\r\n")
    for change in (lambda: client.expire("k", 100), lambda: client.append("k", "x"), lambda: client.delete("k"), lambda: client.set("k", 1, px=30)):
        tracked("exists k", b":%d\r\n" % client.exists("k"))
        change()
        tracked("", invalid("k"))
    client.set("k", 1, px=50)
    tracked("strlen k", b":1\r\n")
    tracked("", invalid("k"))
    client.rpush("l", 1, 2)
    tracked("multi", OK)
    tracked("lrange l 0 0", b"+QUEUED\r\n")
    tracked("exec", b"*1\r\n*1\r\n$1\r\n1\r\n")
    client.lpop("l")
    tracked("", invalid("l"))
    tracked("get k", b"_\r\n")
    client.flushall()
    tracked("", ALL)
    tracked("client tracking off", OK)
    tracked("get k", b"_\r\n")
    client.set("k", 1)
    tracked("ping", b"+PONG\r\n")


def test_broadcast(tracked, client):
    tracked("client tracking on bcast prefix a: prefix b:", OK)
    client.set("c:1", 1)
    client.set("a:1", 1)
    tracked("", invalid("a:1"))
    client.set("b:1", 1)
    tracked("", invalid("b:1"))
    tracked("client tracking off", OK)
    client.set("a:1", 1)
    tracked("ping", b"+PONG\r\n")


def test_what_was_read_before_a_broadcast(tracked, client):
    """It is told by the prefixes, not once more for itself."""
    client.set("k", 1)
    tracked("client tracking on", OK)
    tracked("get k", b"$1\r\n1\r\n")
    tracked("client tracking off", OK)
    tracked("client tracking on bcast", OK)
    client.set("k", 2)
    tracked("", invalid("k"))
    tracked("ping", b"+PONG\r\n")


def test_optin_and_optout(tracked, client):
    tracked("client tracking on optin", OK)
    tracked("get k", b"_\r\n")
    client.set("k", 1)
    tracked("client caching yes", OK)
    tracked("get k", b"$1\r\n1\r\n")
    tracked("get {k}l", b"_\r\n")
    client.set("{k}l", 1)
    client.set("k", 2)
    tracked("", invalid("k"))
    tracked("client tracking off", OK)
    tracked("client tracking on optout", OK)
    tracked("client caching no", OK)
    tracked("get k", b"$1\r\n2\r\n")
    tracked("get {k}l", b"$1\r\n1\r\n")
    client.set("k", 3)
    client.set("{k}l", 3)
    tracked("", invalid("{k}l"))


def test_a_client_that_waits_is_told_of_other_keys_before_its_reply(tracked, client):
    """It looks at its cache when it has the reply, not at what comes behind that."""
    keys = [f"{{k}}{n}" for n in range(500)]
    tracked("client tracking on", OK)
    for key in keys:
        tracked(f"get {key}", b"_\r\n")
    one = tracked("blpop {k}queue 0")
    wait_until(lambda: client.info("clients")["blocked_clients"] == 1)
    pipe = client.pipeline(transaction=False)
    for key in keys:
        pipe.set(key, 1)
    pipe.lpush("{k}queue", "job").execute()
    one.ask(b"", b"".join(map(invalid, keys)) + b"*2\r\n$8\r\n{k}queue\r\n$3\r\njob\r\n")


@pytest.mark.parametrize("mode", ["", "bcast"])
def test_noloop(tracked, client, mode):
    """A client's own changes are not told, those of others in the same key are."""
    tracked(f"client tracking on {mode} noloop", OK)
    tracked("get {n}k", b"_\r\n")
    tracked("set {n}k 1", OK)
    tracked("del {n}k", b":1\r\n")
    tracked("mset {n}k 1 {n}l 2", OK)
    tracked("get {n}k", b"$1\r\n1\r\n")
    tracked("incr {n}k", b":2\r\n")
    tracked("ping", b"+PONG\r\n")
    client.set("{n}k", 5)
    tracked("", invalid("{n}k"))


@pytest.mark.parametrize("mode", ["", "bcast"])
@pytest.mark.alone
def test_noloop_in_a_transaction(tracked, client, mode):
    """A key that expires afterwards is no change of its own."""
    tracked(f"client tracking on {mode} noloop", OK)
    tracked("mget {n}k {n}l", b"*2\r\n_\r\n_\r\n")
    for watches in (False, True):
        if watches:
            tracked("watch {n}l", OK)
        tracked("multi", OK)
        for command in ("set {n}k 1 px 30", "set {n}l 1", "get {n}k"):
            tracked(command, b"+QUEUED\r\n")
        tracked("exec", b"*3\r\n+OK\r\n+OK\r\n$1\r\n1\r\n")
        tracked("", invalid("{n}k"))
        tracked("get {n}k", b"_\r\n")
    tracked("watch {n}l", OK)
    client.set("{n}l", 2)
    tracked("", invalid("{n}l"))
    tracked("multi", OK)
    tracked("set {n}k 1", b"+QUEUED\r\n")
    tracked("exec", b"_\r\n")
    tracked("ping", b"+PONG\r\n")


def test_redirect(wire, client, instance):
    """RESP2: another connection is told, by a channel's message. When it is gone the client hears of that."""
    listener, reader = wire(), wire()
    listener.send(b"client id\r\n")
    number = listener.socket.recv(100)[1:-2]
    listener.ask(b"subscribe __redis__:invalidate\r\n", b"*3\r\n$9\r\nsubscribe\r\n$20\r\n__redis__:invalidate\r\n:1\r\n")
    reader.ask(b"client tracking on redirect %b\r\n" % number, OK)
    reader.ask(b"client getredir\r\n", b":%b\r\n" % number)
    reader.ask(b"get k\r\n", b"$-1\r\n")
    client.set("k", 1)
    listener.ask(b"", b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$1\r\nk\r\n")
    reader.ask(b"get k\r\n", b"$1\r\n1\r\n")
    client.flushall()
    listener.ask(b"", b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n$-1\r\n")
    listener.close()
    reader.ask(b"get k\r\n", b"$-1\r\n")
    wait_until(lambda: int(number) not in [int(other["id"]) for other in client.client_list()], what="the listener is gone")
    client.set("k", 1)
    reader.ask(b"ping\r\n", b"+PONG\r\n")
    # Noted when the log tells the gateway of the write, a moment after its reply.
    wait_until(lambda: any("R" in other["flags"] and "t" in other["flags"] for other in client.client_list()), 5)


def test_table_is_bounded(tracked, client):
    client.config_set("tracking-table-max-keys", 2)
    try:
        tracked("client tracking on", OK)
        for key in "ab":
            tracked(f"get {key}", b"_\r\n")
        tracked("get c", b"_\r\n", invalid("a"))
        assert client.info("stats")["tracking_total_keys"] == 2
        client.config_set("tracking-table-max-keys", 1)
        tracked("", invalid("b"))
    finally:
        client.config_set("tracking-table-max-keys", 1_000_000)


def test_overtaken(instance, client, tracked):
    """Whoever cannot be told of every change is told that all may have changed: a flood of more than the log holds."""
    tracked("client tracking on", OK)
    tracked("get k", b"_\r\n")
    gateway = instance.child_pid("gateway")
    suspend(gateway)
    try:
        with shmcache.connect(instance.url) as local:
            for _ in range(100):
                local.set("{k}flood", "x" * 100_000)
    finally:
        os.kill(gateway, signal.SIGCONT)
    tracked("", ALL)


def test_redis_py(instance):
    with redis.Redis(port=instance.resp_port, protocol=3, cache_config=CacheConfig()) as cached, redis.Redis(port=instance.resp_port) as other:
        other.flushall()
        other.set("k", "1")
        assert cached.get("k") == b"1" and cached.get("k") == b"1"
        assert cached.get_cache().size == 1
        other.set("k", "2")
        wait_until(lambda: cached.get("k") == b"2")
        other.hset("h", "a", "1")
        assert cached.hget("h", "a") == b"1"
        other.hset("h", "a", "2")
        wait_until(lambda: cached.hget("h", "a") == b"2")


def test_never_missed_while_written(instance):
    """A cache that is filled and invalidated while others write: when all is quiet, it has the last value."""
    with redis.Redis(port=instance.resp_port, protocol=3, cache_config=CacheConfig()) as cached, redis.Redis(port=instance.resp_port) as other:
        for number in range(300):
            other.set(f"n{number % 7}", number)
            cached.get(f"n{number % 7}")
        wait_until(lambda: all(cached.get(f"n{n}") == other.get(f"n{n}") for n in range(7)), what="the last values")


def test_keys_of_scripts(tracked, client):
    """Those that are declared, read or not; what the script itself changes is told as any change."""
    client.mset({"{s}1": 1, "{s}2": 2})
    tracked("client tracking on", OK)
    tracked("""eval "return redis.call('get', KEYS[1])" 2 {s}1 {s}2""", b"$1\r\n1\r\n")
    client.set("{s}1", 2)
    tracked("", invalid("{s}1"))
    client.set("{s}2", 3)
    tracked("", invalid("{s}2"))
    tracked("""eval_ro "return redis.call('get', KEYS[1])" 1 {s}1""", b"$1\r\n2\r\n")
    client.delete("{s}1")
    tracked("", invalid("{s}1"))
    tracked("client tracking off", OK)
    tracked("client tracking on noloop", OK)
    tracked("""eval "redis.call('incr', KEYS[1]) return redis.call('get', KEYS[1])" 1 {s}2""", b"$1\r\n4\r\n")
    client.set("{s}2", 3)
    tracked("", invalid("{s}2"))
    tracked("client tracking off", OK)


def test_a_script_that_reads_nothing(tracked, client):
    """Its keys are not remembered; of one that reads anything all are, as in Redis."""
    for mode in ("", "noloop"):
        client.mset({"{s}1": 1, "{s}2": 1})
        tracked(f"client tracking on {mode}", OK)
        for command, script in (("eval", "redis.call('set', '{s}3', 1)"), ("eval_ro", "redis.call('ping')")):
            tracked(f"""{command} "{script}" 2 {{s}}1 {{s}}2""", b"_\r\n")
            client.mset({"{s}1": 2, "{s}2": 2})
            tracked("ping", b"+PONG\r\n")
        tracked("""eval "redis.call('get', '{s}3')" 2 {s}1 {s}2""", b"_\r\n")
        client.set("{s}1", 3)
        tracked("", invalid("{s}1"))
        client.set("{s}2", 3)
        tracked("", invalid("{s}2"))
        tracked("client tracking off", OK)


def test_a_script_that_reads_after_much_else(tracked, client):
    """More than is told of what it calls."""
    client.set("{s}1", 1)
    tracked("client tracking on", OK)
    tracked("""eval "for n = 1, 30 do redis.call('set', '{s}2', string.rep('x', 50000)) end return redis.call('get', KEYS[1])" 1 {s}1""", b"$1\r\n1\r\n")
    client.set("{s}1", 2)
    tracked("", invalid("{s}1"))
    tracked("client tracking off", OK)


def test_keys_of_scripts_in_another_database_and_in_a_transaction(tracked, client):
    with redis.Redis(port=client.connection_pool.connection_kwargs["port"], db=1) as other:
        other.set("a", 1)
        client.set("a", 0)
        tracked("select 1", OK)
        tracked("client tracking on", OK)
        tracked("""eval "return redis.call('get', KEYS[1])" 1 a""", b"$1\r\n1\r\n")
        client.set("a", 5)
        tracked("ping", b"+PONG\r\n")
        other.set("a", 2)
        tracked("", invalid("a"))
        tracked("multi", OK)
        tracked("""eval "return redis.call('get', KEYS[1])" 1 a""", b"+QUEUED\r\n")
        tracked("exec", b"*1\r\n$1\r\n2\r\n")
        other.set("a", 3)
        tracked("", invalid("a"))
        tracked("client tracking off", OK)


@pytest.mark.parametrize("database", [0, 3])
def test_a_broadcast_names_only_keys_that_the_user_may_read(tracked, client, wire, database):
    client.execute_command("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", "~a:*", "%W~w:*", "(%R~r:* +get)")
    try:
        tracked("auth app any", OK)
        tracked("client tracking on bcast", OK)
        writer = wire()
        writer.ask(b"select %d\r\n" % database, OK)
        for key in "a:1", "r:1":
            writer.ask(b"set other 1\r\nset w:1 1\r\n", OK * 2)
            writer.ask(b"set %b 1\r\n" % key.encode(), OK)
            tracked("", invalid(key))
        client.flushall()
        tracked("", ALL)
    finally:
        client.acl_deluser("app")
