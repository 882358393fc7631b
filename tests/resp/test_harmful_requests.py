"""A read cannot build a reply without bound, and a request that kills its worker is not repeated for ever."""

import os
import re
import socket
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import redis

import shmcache.errors
from tests.replication.pairs import primary, replica
from tests.replication.test_forwarding import wait_forwarding
from tests.support.instance import running_instance, wait_until
from tests.support.real_redis import real_redis
from tests.support.signals import stopped
from tests.support.stories import Client

MB = 1 << 20


def peak_bytes(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


@pytest.mark.slow
def test_reads_of_gigabytes_are_refused_while_their_reply_is_built():
    options = {"listen": "tcp://127.0.0.1:0", "resp": "127.0.0.1:0", "resp_output": "16MB"}
    with running_instance(workers=2, **options) as instance:
        client = redis.Redis(port=instance.resp_port)
        value = bytes(MB)
        client.mset({"string": value, "other": value})
        client.sadd("set", value)
        client.hset("hash", "field", value)
        client.zadd("zset", {value: 1})
        for command in [
            ("MGET", *["string"] * 2_000),
            ("HMGET", "hash", *["field"] * 2_000),
            ("SRANDMEMBER", "set", -2_000),
            ("HRANDFIELD", "hash", -2_000, "WITHVALUES"),
            ("ZRANDMEMBER", "zset", -2_000),
            ("EVAL", "return redis.call('SRANDMEMBER', KEYS[1], -2000)", 1, "set"),
        ]:
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                client.execute_command(*command)
        assert peak_bytes(instance.child_pid("gateway")) < 200 * MB
        (endpoint,) = (one for one in instance.snapshot().router_endpoints if one.startswith("tcp:"))
        with shmcache.connect(endpoint, timeout=60) as remote:
            with pytest.raises(shmcache.errors.CommandFailed, match="the reply is larger than"):
                remote.mget(["string"] * 2_000)
            assert remote.mget(["string"] * 100) == [value] * 100
        assert max(map(peak_bytes, instance.child_pids())) < 1_100 * MB
        client.close()


LARGE_REPLIES = """LRANGE list 0 -1|SORT list ALPHA|SORT list BY nosort|SORT ids GET big:*|DUMP list
    |SORT ids GET hash*->f|SMEMBERS set|SUNION set none|SINTER set set|SDIFF set {set}|SSCAN set 0 COUNT 9999
    |SRANDMEMBER set 9999|HGETALL hash|HVALS hash|HSCAN hash 0 COUNT 9999|HRANDFIELD hash 9999 WITHVALUES
    |ZRANGE zset 0 -1|ZRANGEBYSCORE zset -inf +inf|ZUNION 1 zset|ZSCAN zset 0 COUNT 9999|ZRANDMEMBER zset 9999
    |XRANGE stream - +|XREAD STREAMS stream list-less 0 0|XINFO STREAM stream FULL COUNT 0|KEYS key*
    |LPOP list 9999|RPOP list 9999|LMPOP 2 none list LEFT COUNT 9999|SPOP set 9999|ZPOPMIN zset 9999
    |ZMPOP 2 none zset MAX COUNT 9999|BLMPOP 1 1 list LEFT COUNT 9999|XREADGROUP GROUP old c STREAMS stream 0
    |HGETDEL hash FIELDS 2000 *|HGETEX hash EX 99 FIELDS 2000 *|XCLAIM stream old other 0 *|MGET big:*
    |GEORADIUS zset -180 -85.05 9999 km|SDIFF set a b c|ZDIFF 4 zset a b c|ZINTER 2 zset set
    |SUNION set a b c|ZUNION 4 zset a b c|GETDEL huge|GETSET huge x|SET huge x GET|GETEX huge EX 99
    |DUMP huge|LPOP one|BRPOP none one 1|LMOVE one one LEFT RIGHT|LMOVE one a LEFT LEFT|RPOPLPUSH one b
    |BLMOVE one c LEFT LEFT 1|SPOP member|ZPOPMIN scored|BZPOPMAX none scored 1|HGETDEL field FIELDS 1 f
    |XPENDING named group - + 9999"""
"""Each would return 40 MB or more. A last `*` stands for 2,000 numbers."""
FILL_SET = "for n = 1, 80000 do redis.call('SADD', KEYS[1], 'member' .. n) end"


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.slow
def test_no_process_needs_much_more_memory_than_the_limit_and_a_refused_write_changes_nothing(workers):
    options = {"resp": "127.0.0.1:0", "resp_output": "4MB", "memory": "2GB", "script_time": 60_000}
    with running_instance(workers=workers, **options) as instance:
        client, numbers = redis.Redis(port=instance.resp_port, retry=None), range(1, 2_001)
        for n in numbers:
            value = b"%040000d" % n
            writes = client.pipeline(False).rpush("list", value).sadd("set", value).hset("hash", n, value)
            writes.zadd("zset", {value: n}).xadd("stream", {"f": value}, id=n).set(b"key" + value, 1)
            writes.set(f"big:{n % 9}", value).hset(f"hash{n % 9}", "f", value).rpush("ids", n % 9).execute()
            client.xadd("named", {"f": 1})
        for name in "abc":
            client.zadd(f"short:{name}", dict.fromkeys(numbers, 1))
        huge = bytes(40 * MB)
        client.pipeline(False).set("huge", huge).rpush("one", huge).hset("field", "f", huge).execute()
        client.pipeline(False).sadd("member", huge).zadd("scored", {huge: 1}).execute()
        client.xgroup_create("named", "group", 0)
        client.xreadgroup("group", value, {"named": ">"})
        client.xgroup_create("stream", "old", 0)
        delivered = 0
        while found := client.xreadgroup("old", "c", {"stream": ">"}):
            delivered += len(found[0][1])
        assert delivered == len(numbers)

        def state():
            sizes = (
                client.pipeline(False).llen("list").scard("set").hlen("hash").zcard("zset").httl("hash", 1)
            )
            sizes.strlen("huge").ttl("huge").exists("one", "field", "member", "scored", "a", "b", "c")
            return sizes.xpending("stream", "old").get("written").execute()

        before = state()
        with private_growth(instance) as growth:
            for line in LARGE_REPLIES.split("|"):
                words = line.split()
                if line.strip().endswith((" *", "MGET big:*")):
                    words[-1:] = [
                        words[-1].replace("*", str(n if words[-1] == "*" else n % 9)) for n in numbers
                    ]
                for is_transaction in (False, True):
                    with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                        client.pipeline(is_transaction).execute_command(*words).execute()
                    assert growth() < 2 * 12 * MB + 8 * MB, (line, is_transaction)
            # After a wait, the next blocking command is parked without a first attempt.
            assert client.blpop("none", 0.01) is None
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                client.blmpop(1, 1, "list", direction="LEFT", count=9999)
            writes = client.pipeline().set("written", 1)
            for n in numbers:
                writes.getex(f"big:{n % 9}", ex=99)
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                writes.execute()
            assert growth() < 2 * 12 * MB + 8 * MB
            assert client.zdiff(["zset", "set"]) == []
            assert growth() < 2 * 12 * MB + 8 * MB
            # Sources with the same members need one copy of them.
            for n in range(30):
                client.zrangestore(f"same:{n}", "zset", 0, 49)
            growth()
            assert len(client.zunion([f"same:{n}" for n in range(30)])) == 50
            assert len(client.zinter([f"same:{n}" for n in range(30)])) == 50
            assert client.zinterstore("stored", [f"same:{n}" for n in range(30)]) == 50
            assert client.zunionstore("stored", ["same:0", "same:1", "same:2"] * 200) == 50
            assert client.zscore("stored", b"%040000d" % 2) == 1_200
            assert client.zdiffstore("stored", ["same:0", "a", "b", "same:0"]) == 0
            assert client.zintercard(3_000, ["short:a", "short:b", "short:c"] * 1_000) == 2_000
            assert growth() < 2 * 12 * MB + 8 * MB
            for n in range(24):
                client.eval(FILL_SET, 1, f"equal:{n}")
            growth()
            assert client.sintercard(24, [f"equal:{n}" for n in range(24)]) == 80_000
            assert len(client.sunion([f"equal:{n}" for n in range(24)])) == 80_000
            # The ids repeat nine weights.
            assert client.sort("ids", 0, 1, by="big:*", alpha=True, desc=True) == [b"2"]
            assert growth() < 2 * 12 * MB + 8 * MB
        for script in (
            "return redis.call('LPOP', KEYS[1], 500)",
            "return redis.call('LRANGE', KEYS[1], 0, 499)",
            "return {ok = redis.call('LPOP', KEYS[1]):rep(500)}",
        ):
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                client.eval(script, 1, "list")
        assert state() == before
        assert client.eval("return #redis.call('LRANGE', KEYS[1], 0, 499)", 1, "list") == 500
        assert len(client.lrange("list", 0, 99)) == 100
        client.close()


@pytest.mark.parametrize(
    "pop", [("LPOP", "queue"), ("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "queue")]
)
@pytest.mark.slow
def test_pops_whose_replies_would_close_the_connection_lose_no_element(pop):
    with (
        running_instance(workers=2, resp="127.0.0.1:0", resp_output="32MB", memory="1GB") as instance,
        redis.Redis(port=instance.resp_port, retry=None) as client,
    ):
        pops, elements = client.pipeline(False), [b"%01000000d" % n for n in range(200)]
        for element in elements:
            client.rpush("queue", element)
            pops.execute_command(*pop).incr("pops")
        with private_growth(instance) as growth:
            results = pops.execute()
            assert growth() < 2 * 40 * MB
        assert results[::2] == elements
        assert results[1::2] == [*range(1, 201)]
        # The reply exceeds --resp-output, and the client reads its start slowly.
        client.rpush("queue", bytes(39 * MB))
        with (
            socket.create_connection(("127.0.0.1", instance.resp_port)) as slow,
            slow.makefile("rb") as reply,
        ):
            slow.sendall(b"".join(redis.Connection().pack_command(*pop)))
            assert reply.readline() == b"$%d\r\n" % (39 * MB)
            for _ in range(32):
                reply.read(MB // 32)
                time.sleep(0.12)
            assert len(reply.read(38 * MB)) == 38 * MB
        # These fit in MessagePack, but not in RESP.
        client.eval(
            "for _ = 1, 1000 do redis.call('RPUSH', KEYS[1], unpack(ARGV)) end", 1, "short", *["x"] * 6_000
        )
        with pytest.raises(redis.ResponseError, match="the reply is larger than"):
            client.lpop("short", 6_000_000)
        assert client.llen("short") == 6_000_000


@pytest.mark.slow
def test_no_pop_is_lost_because_its_client_reads_late():
    with (
        running_instance(workers=2, resp="127.0.0.1:0", resp_output="8MB", memory="1GB") as instance,
        redis.Redis(port=instance.resp_port, retry=None) as client,
    ):
        elements = [b"%01000000d" % n for n in range(135)]
        client.rpush("queue", *elements)
        late = redis.Connection(port=instance.resp_port)
        late.send_command("LPOP", "queue", 15)
        # The client sends more than the gateway leaves unexecuted, and reads nothing meanwhile.
        for _ in range(120):
            late.send_packed_command(late.pack_commands([("LPOP", "queue"), ("SET", "other", bytes(MB))]))
        time.sleep(3.2)
        assert client.llen("queue") > 100
        assert late.read_response() == elements[:15]
        assert [late.read_response() for _ in range(240)][::2] == elements[15:]
        late.disconnect()


@pytest.mark.parametrize("state", ["reads", "pop", "blocked", "redirected", "python"])
@pytest.mark.slow
def test_invalidations_that_a_client_does_not_read_become_one_for_all_keys(state):
    with (
        running_instance(workers=1, resp="127.0.0.1:0", resp_output="1MB") as instance,
        redis.Redis(port=instance.resp_port, retry=None) as client,
        socket.create_server(("127.0.0.1", 0)) as silent,
        closing(Client(instance.resp_port)) as late,
        closing(Client(instance.resp_port)) as other,
    ):
        client.set("value", bytes(MB))
        client.rpush("queue", *[bytes(MB)] * 8)
        _, number = late.ask(["HELLO", "3"], ["CLIENT", "ID"])
        tracker, options = (other, ["REDIRECT", str(number)]) if state == "redirected" else (late, [])
        assert tracker.ask(["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "0", *options]) == ["+OK"]
        migrate = f"MIGRATE 127.0.0.1 {silent.getsockname()[1]} value 0 600000"
        waits = {"pop": ["LPOP queue 8"], "blocked": ["BLPOP empty 0"], "python": [migrate]}
        lines = waits.get(state, ["GET value"] * 30)
        late.send([line.split() for line in lines])
        with private_growth(instance) as growth:
            for n in range(2_500):
                client.set(b"%060000d" % (n % 100), 1)
                client.client_id()
            assert growth() < 100 * MB
        silent.close()
        client.rpush("empty", 1)
        replies, pushes = [], []
        while len(replies) < len(lines) or [">", b"invalidate", "_"] not in pushes:
            found = late.read()
            (pushes if isinstance(found, list) and found[0] == ">" else replies).append(found)
        assert state != "pop" or replies == [["*", *[bytes(MB)] * 8]]


@pytest.mark.slow
def test_a_transaction_of_commands_without_keys_waits_for_its_client_to_read():
    with (
        running_instance(workers=1, resp="127.0.0.1:0", resp_output="1MB") as instance,
        closing(Client(instance.resp_port)) as late,
    ):
        late.ask(["CLIENT", "SETNAME", "n" * 100_000], ["MULTI"], *[["CLIENT", "GETNAME"]] * 1_500)
        with private_growth(instance) as growth:
            late.send([["EXEC"], ["PING"]])
            time.sleep(1)
            assert late.read() == ["*", *[b"n" * 100_000] * 1_500]
            assert growth() < 50 * MB
        assert late.read() == "+PONG"


def test_a_replica_forwards_no_further_commands_until_the_client_has_read_its_replies():
    options = {"resp": "127.0.0.1:0", "resp_output": "4MB"}
    with (
        primary(workers=2, memory="256MB") as one,
        replica(one, workers=1, memory="256MB", forward_writes=True, **options) as two,
        redis.Redis(port=two.resp_port, retry=None) as client,
    ):
        wait_forwarding(two)
        client.set("value", bytes(MB))
        commands = client.pipeline(False)
        for _ in range(300):
            commands.eval("return redis.call('GETEX', KEYS[1], 'EX', 99)", 1, "value").incr("count")
        for _ in range(300):
            commands.getex("value", ex=99).incr("count")
        with private_growth(two) as growth:
            results = commands.execute()
            assert growth() < 30 * MB
        assert [*map(len, results[::2])] == [MB] * 600
        assert results[1::2] == [*range(1, 601)]
        client.rpush("queue", *[bytes(MB)] * 20)
        for is_transaction in (False, True):
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                client.pipeline(is_transaction).lpop("queue", 20).execute()
        with pytest.raises(redis.ResponseError, match="the reply is larger than"):
            client.blmpop(1, 1, "queue", direction="LEFT", count=20)
        assert client.rpush("queue", 1) == 21
        with pytest.raises(redis.ResponseError, match="the reply is larger than"):
            client.dump("queue")


@pytest.mark.slow
def test_migrate_sends_a_value_that_is_too_large_for_a_reply(redis_server_program):
    with (
        running_instance(workers=2, resp="127.0.0.1:0", resp_output="1MB", memory="256MB") as instance,
        redis.Redis(port=instance.resp_port, retry=None) as client,
        real_redis(redis_server_program) as target,
    ):
        client.set("large", value := os.urandom(20 * MB))
        assert client.migrate("127.0.0.1", target.port, "large", 0, 30_000)
        assert target.client.get("large") == value


@contextmanager
def private_growth(instance):
    """Gives a function that returns the largest growth of a process's private memory since its last call."""
    pids, stop = instance.child_pids(), threading.Event()

    def sizes():
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in pids)
        return [int(re.search(r"RssAnon:\s+(\d+)", text)[1]) << 10 for text in texts]

    def sample():
        while not stop.wait(0.001):
            samples.append(sizes())

    def growth():
        first, *later = samples[:]
        samples[:] = [sizes()]
        return max((now - then for one in later for now, then in zip(one, first, strict=True)), default=0)

    samples, thread = [sizes()], threading.Thread(target=sample)
    thread.start()
    try:
        yield growth
    finally:
        stop.set()
        thread.join()


@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.slow
def test_a_read_that_kills_its_worker_is_tried_twice_and_others_succeed(is_transaction):
    cap = ["prlimit", f"--data={450 * MB}", "--core=0"]
    with running_instance(workers=1, resp="127.0.0.1:0", prefix=cap) as instance:
        client, stop, results = redis.Redis(port=instance.resp_port, retry=None), threading.Event(), []
        client.mset({"big:0": bytes(MB)})
        client.rpush("ids", *[0] * 500)
        client.rpush("list", *range(1_000))

        def read_on():
            with redis.Redis(port=instance.resp_port, retry=None) as other:
                while not stop.is_set():
                    results.extend(other.pipeline().lindex("list", 7).execute(raise_on_error=False))

        threads = [threading.Thread(target=read_on) for _ in range(4)]
        for thread in threads:
            thread.start()
        try:
            wait_until(lambda: results)
            generation = instance.snapshot().shards[0].generation
            with pytest.raises(redis.ResponseError, match=r"died repeatedly during .*SORT_RO"):
                client.pipeline(is_transaction).execute_command("SORT_RO", "ids", "GET", "big:*").execute()
            assert client.lindex("list", 7) == b"7"
        finally:
            stop.set()
            for thread in threads:
                thread.join()
            client.close()
        assert instance.snapshot().shards[0].generation == generation + 2
        assert {*results} == {b"7"}
        assert re.search("SORT_RO.*workers die in it", instance.log())


def test_a_pop_over_the_reply_limit_keeps_its_element():
    with (
        running_instance(resp="127.0.0.1:0", resp_output="1MB") as instance,
        redis.Redis(port=instance.resp_port) as client,
    ):
        client.rpush("queue", bytes(10 * MB))
        with pytest.raises(redis.ResponseError, match="--resp-output"):
            client.lpop("queue")
        assert client.llen("queue") == 1


def test_a_committed_transaction_ends_although_its_client_has_left_without_reading():
    with (
        running_instance(resp="127.0.0.1:0", resp_output="1MB") as instance,
        redis.Redis(port=instance.resp_port) as client,
    ):
        echo = b"".join(redis.Connection().pack_command("ECHO", bytes(700_000)))
        with client.pubsub(ignore_subscribe_messages=True) as listener:
            listener.subscribe("done")
            wait_until(lambda: client.pubsub_numsub("done")[0][1])
            with socket.create_connection(("127.0.0.1", instance.resp_port)) as leaving:
                leaving.sendall(
                    b"CLIENT SETNAME leaving\r\nMULTI\r\nINCR n\r\n"
                    + echo * 30
                    + b"PUBLISH done 1\r\nEXEC\r\n"
                )
                wait_until(lambda: client.get("n"))
            assert wait_until(listener.get_message)["data"] == b"1"
        wait_until(lambda: all(one["name"] != "leaving" for one in client.client_list()))


def test_a_later_publish_does_not_overtake_pipelined_subscriptions():
    with (
        running_instance(resp="127.0.0.1:0", channels=True) as instance,
        redis.Redis(port=instance.resp_port) as client,
    ):
        with (
            client.pubsub() as listener,
            socket.create_connection(("127.0.0.1", instance.resp_port)) as publisher,
        ):
            listener.subscribe("old")
            assert listener.get_message(timeout=30)
            with stopped(instance.hub_pid()):
                listener.subscribe("first")
                listener.unsubscribe("old")
                listener.subscribe("second")
                client.set("key", 1)
                publisher.sendall(b"PUBLISH second result\r\n")
                client.set("key", 2)
            found = [listener.get_message(timeout=10) for _ in range(4)]
            assert [one and one["data"] for one in found] == [2, 1, 2, b"result"]
