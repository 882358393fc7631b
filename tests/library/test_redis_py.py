"""`shmcache.redis` returns what redis-py returns, and most of it without a round trip."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache.redis.asyncio
from shmcache.redis import Redis, from_url
from tests.library.test_differential import EVERY_TYPE, OF_EVERY_READ
from tests.support.real_redis import real_redis

CALLS = [
    lambda r: r.get("s"),
    lambda r: r.get(b"no"),
    lambda r: r.get("größe"),
    lambda r: r.get("binary"),
    lambda r: r.get(7),
    lambda r: r.get(1.0),
    lambda r: r.get(True),
    lambda r: r.get(None),
    lambda r: r.get("\ud800"),
    lambda r: r.get(memoryview(b"s")),
    lambda r: r.get("h"),
    lambda r: r["s"],
    lambda r: r.mget([]),
    lambda r: r.mget(["s", "no"], "t"),
    lambda r: r.execute_command("GET", "binary", NEVER_DECODE=[]),
    lambda r: r.zrange("z", 0, -1, withscores=True, score_cast_func=str),
    lambda r: r.zrank("z", "a", withscore=True),
    lambda r: r.zmscore("infinite", ["a", "b", "no"]),
    lambda r: r.geosearch("g", member="a", radius=500, unit="km", withdist=True, withcoord=True, sort="ASC"),
    lambda r: r.hgetall("no"),
    lambda r: r.smembers("no"),
    *(lambda r, words=command: r.execute_command(*words.split()) for command in OF_EVERY_READ),
]


def outcome(call, client):
    try:
        return repr(call(client))
    except (redis.RedisError, UnicodeError, KeyError) as error:
        return repr(error)


def local_result(client, call):
    """A permit may be missing or have expired, and the first try then gets one."""
    for _ in range(5):
        before, result = client.local_reads().local, call()
        if client.local_reads().local > before:
            return result
    raise AssertionError(client.local_reads())


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "options",
    [{}, {"decode_responses": True}, {"decode_responses": True, "encoding": "latin-1", "db": 2}],
    ids=["bytes", "text", "latin-1"],
)
def test_results_and_errors_are_those_of_redis_py(instance, connect, protocol, options):
    options = options | {"port": instance.resp_port, "protocol": protocol}
    with redis.Redis(**options) as plain, Redis(**options) as ours:
        for command in (*EVERY_TYPE, "ZADD infinite inf a -inf b"):
            plain.execute_command(*command.split())
        plain.mset({"größe": "groß", "binary": b"\xff", 7: "seven", 1.0: "one"})
        assert [outcome(call, ours) for call in CALLS] == [outcome(call, plain) for call in CALLS]
        assert ours.local_reads().local > len(CALLS) - 15


@pytest.mark.parametrize("kind", ["url", "unix", "blocking pool", "single connection"])
def test_each_way_to_connect_reads_locally(instance, connect, kind):
    port = instance.resp_port
    make = {
        "url": lambda: from_url(f"redis://127.0.0.1:{port}"),
        "unix": lambda: Redis(unix_socket_path=str(instance.socket_path)),
        "blocking pool": lambda: Redis.from_pool(redis.BlockingConnectionPool(port=port)),
        "single connection": lambda: Redis(port=port, single_connection_client=True),
    }
    with make[kind]() as client:
        assert client.local_reads() == (0, 0, "no handshake was made")
        assert local_result(client, lambda: client.get("k")) == b"v"
        assert client.pipeline().set("k", "w").get("k").execute() == [True, b"w"]
        assert local_result(client, lambda: client.get("k")) == b"w"


def test_a_read_has_the_state_of_the_connection_that_it_would_use(instance, connect):
    with Redis(port=instance.resp_port) as client:
        local_result(client, lambda: client.get("k"))
        with client.client() as own:
            own.select(1)
            assert local_result(own, lambda: own.get("k")) is None
            assert client.get("k") == local_result(client, lambda: client.get("k")) == b"v"
            own.select(0)
        client.connection_pool.disconnect()
        for connection in client.connection_pool._available_connections:
            connection.db = 1
        assert client.get("k") is local_result(client, lambda: client.get("k")) is None


def test_the_handshake_is_never_part_of_a_transaction(instance, connect):
    with Redis(port=instance.resp_port, single_connection_client=True) as client:
        replies = [client.execute_command(*words) for words in (["multi"], ["GET", "k"], ["EXEC"])]
        assert replies == [b"OK", b"QUEUED", [b"v"]]


def test_threads_read_their_own_writes(instance, connect):
    with Redis(port=instance.resp_port) as client, ThreadPoolExecutor(4) as threads:

        def count(key):
            return all(client.incr(key) == int(client.get(key)) for _ in range(300))

        assert all(threads.map(count, range(4)))
        assert client.local_reads().local > 600


def test_a_forked_child_reads_locally(instance, connect):
    with Redis(port=instance.resp_port) as client:
        local_result(client, lambda: client.get("k"))
        if not (pid := os.fork()):
            code = 1
            try:
                client.set("k", "child")
                code = int(local_result(client, lambda: client.get("k")) != b"child")
            finally:
                os._exit(code)
        assert os.waitpid(pid, 0)[1] == 0
        assert local_result(client, lambda: client.get("k")) == b"child"


@pytest.mark.parametrize("is_single", [False, True])
def test_asyncio(instance, connect, is_single):
    async def main():
        url = f"redis://127.0.0.1:{instance.resp_port}?protocol=3"
        async with shmcache.redis.asyncio.from_url(url, single_connection_client=is_single) as client:
            await client.hset("h", "f", 1)
            for number in range(100):
                if is_single:
                    assert await asyncio.gather(client.set("n", number), client.get("n")) == [
                        True,
                        b"%d" % number,
                    ]
                assert await client.hgetall("h") == {b"f": b"1"}
            with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                await client.get("h")
            assert client.local_reads().local > 90

    asyncio.run(main())


def test_a_real_redis_is_asked_once(redis_server_program):
    with real_redis(redis_server_program) as server, Redis(port=server.port) as client:
        client.set("k", "v")
        errors = client.info("stats")["total_error_replies"]
        assert [client.get("k") for _ in range(3)] == [b"v"] * 3
        assert client.local_reads() == (0, 2, "the server refused the handshake")
        assert client.info("stats")["total_error_replies"] == errors + 1


def test_a_proxy_that_closes_at_unknown_commands_is_asked_once():
    greetings = []

    def serve(listener):
        for _ in range(2):
            with listener.accept()[0] as one:
                while (request := one.recv(1000)) and b"SHM" not in request:
                    one.sendall(b"$1\r\nv\r\n" if b"GET" in request else b"+OK\r\n" * request.count(b"*"))
                greetings.append(bool(request))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        (proxy := threading.Thread(target=serve, args=[listener], daemon=True)).start()
        with Redis(port=listener.getsockname()[1], protocol=2) as client:
            assert [client.get("k") for _ in range(4)] == [b"v"] * 4
        proxy.join()
    assert greetings == [True, False]


def test_a_late_reply_to_the_handshake_answers_no_other_command():
    """Sentinel's connections stay open after a timeout unless they are told otherwise."""

    def serve(listener):
        for _ in range(2):
            with listener.accept()[0] as one:
                late = b""
                while request := one.recv(1000):
                    if b"SHM" in request:
                        late = b"+late\r\n"
                    else:
                        one.sendall(
                            late + (b"$1\r\nv\r\n" if b"GET" in request else b"+OK\r\n" * request.count(b"*"))
                        )

    class Impatient(redis.sentinel.SentinelManagedConnection):
        def send_command(self, *words, **options):
            super().send_command(*words, **options)
            self._sock.settimeout(0.01 if "SHM" in words else 20)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        sentinel = redis.Sentinel([])
        sentinel.discover_master = lambda name: listener.getsockname()
        with sentinel.master_for("main", Redis, connection_class=Impatient, protocol=2) as client:
            assert [client.get("k"), client.get("k")] == [b"v", b"v"]


def test_the_handshake_does_not_disturb_a_pipeline_made_by_hand(instance, connect):
    with Redis(port=instance.resp_port, single_connection_client=True) as client:
        connection = client.connection
        connection.send_packed_command(connection.pack_commands([("GET", "k"), ("STRLEN", "k")]))
        assert [client.parse_response(connection, name) for name in ("GET", "STRLEN")] == [b"v", 1]


DJANGO = """
import sys
from django.conf import settings
location = f"redis://127.0.0.1:{sys.argv[1]}"
settings.configure(CACHES={
    "default": {"BACKEND": "shmcache.redis.django.RedisCache", "LOCATION": location},
    "plain": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location},
    "other": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": location + "/1",
              "OPTIONS": {"REDIS_CLIENT_CLASS": "shmcache.redis.Redis"}},
})
from django.core.cache import caches
for cache in (caches["default"], caches["other"]):
    for number in range(20):
        cache.set("user", {"id": number})
        assert cache.get("user") == {"id": number} and cache.has_key("user")
        assert cache.get_many(["user", "no"]) == {"user": {"id": number}}
assert caches["plain"].get("user") == {"id": 19}
print(*(own.get_client().local_reads().local for own in (caches["default"]._cache, caches["other"].client)))
"""


def test_both_django_backends_read_locally(instance, connect):
    output = subprocess.check_output([sys.executable, "-c", DJANGO, str(instance.resp_port)])
    assert min(map(int, output.split())) > 50
