"""A pipelined push takes effect after its connection's earlier writes.

The worker of the data is stopped, so a job that is visible has overtaken them.
"""

import asyncio
import contextlib
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
import shmcache.aio
from shmcache._engine import PUSHES
from shmcache.protocol.commands import slot_of_key
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.wire import wire

TIMEOUT_S = 30
GRACE_S = 0.1
"""The time that a wrong push gets to show itself. A correct server passes with any value."""
SCRIPTS = {
    "<push>": "return redis.call('LPUSH', KEYS[1], 1)",
    "<count>": "return redis.call('INCR', KEYS[1])",
    "<any>": "return redis.call(ARGV[1], KEYS[1], 1)",
}
# Keys with `D:` are in the stopped shard, and those with `Q:` in another. `Case` creates the sources.
DATA = "HSET D:job f 1"
ALTERNATING = "; ".join([f"{DATA}; LPUSH Q:jobs 1"] * 3)
PUSHING = [
    "BLMOVE Q:list Q:jobs LEFT LEFT 0",
    "BRPOPLPUSH Q:list Q:jobs 0",
    "COPY Q:list Q:jobs",
    "GEOADD Q:jobs 1 1 a",
    "GEORADIUS Q:zset 1 1 9 km STORE Q:jobs",
    "GEORADIUSBYMEMBER Q:zset a 9 km STORE Q:jobs",
    "GEOSEARCHSTORE Q:jobs Q:zset FROMMEMBER a BYRADIUS 9 km",
    "LINSERT Q:list BEFORE a b",
    "LMOVE Q:list Q:jobs LEFT LEFT",
    "LPUSH Q:jobs 1",
    "LPUSHX Q:list 1",
    "MOVE Q:list 1",
    "RENAME Q:list Q:jobs",
    "RENAMENX Q:list Q:jobs",
    "RESTORE Q:jobs 0 <dump>",
    "RPOPLPUSH Q:list Q:jobs",
    "RPUSH Q:jobs 1",
    "RPUSHX Q:list 1",
    "SORT Q:list ALPHA STORE Q:jobs",
    "XADD Q:jobs * f 1",
    "XGROUP CREATE Q:jobs group 0 MKSTREAM",
    "ZADD Q:jobs 1 a",
    "ZDIFFSTORE Q:jobs 1 Q:zset",
    "ZINCRBY Q:jobs 1 a",
    "ZINTERSTORE Q:jobs 1 Q:zset",
    "ZRANGESTORE Q:jobs Q:zset 0 -1",
    "ZUNIONSTORE Q:jobs 1 Q:zset",
]
ORDERED = [
    f"{DATA}; LPUSH Q:jobs 1",
    ALTERNATING,
    f"{ALTERNATING}; DBSIZE; {ALTERNATING}",
    f"LPUSH D:log 1; {DATA}; LTRIM D:log 0 9; LPUSH D:log 1; XADD Q:jobs * f 1",
    "RESTORE D:job 0 <dump>; ZADD Q:jobs 1 a",
    f"{DATA}; EVAL <push> 1 Q:jobs",
]
ORDERED_AT_PORT = [
    *(f"{DATA}; {push}" for push in PUSHING),
    f"{DATA}; EVAL <any> 1 Q:jobs LPUSH",
    "EVAL <count> 1 D:job; EVAL <push> 1 Q:jobs",
    "EVAL <push> 1 D:job; LPUSH Q:jobs 1",
    f"{DATA}; MULTI; INCR Q:count; LPUSH Q:jobs 1; EXEC",
    f"MULTI; {DATA}; ZADD D:index 1 a; EXEC; MULTI; INCR Q:count; LPUSH Q:jobs 1; EXEC",
    f"SELECT 1; LPUSH D:job 1; SELECT 0; {DATA}; LPUSH Q:jobs 1",
    f"{DATA}; {'SET Q:other 1; ' * 1100}LPUSH Q:jobs 1",
    f"{DATA}; LPUSH Q:jobs 1; {'SET Q:other 1; ' * 10}MSET D:a 1 Q:a 1",
]
PARALLEL = [
    "SET D:a 1; SET Q:jobs 1",
    "LPUSH D:a 1; LPUSH D:b 1; LTRIM D:a 0 9; LTRIM D:b 0 9; LPUSH Q:jobs 1",
    "DEL D:a; RPUSH D:a 1; EXPIRE D:a 99; LLEN D:b; RPUSH Q:jobs 1",
    "RESTORE D:a 0 <dump>; RESTORE Q:jobs 0 <dump>",
    "RPUSH Q:jobs 1; SET D:ready 1",
]
PARALLEL_AT_PORT = [
    "EVAL <push> 1 D:a; EVAL <push> 1 Q:jobs",
    f"{DATA}; EVAL <count> 1 Q:jobs",
    "MULTI; LPUSH D:a 1; LTRIM D:a 0 9; EXEC; MULTI; LPUSH Q:jobs 1; LTRIM Q:jobs 0 9; EXEC",
]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with running_instance(workers=2, resp="127.0.0.1:0") as instance:
        yield instance


@pytest.fixture(scope="module")
def local(server):
    with shmcache.connect(server.url, timeout=TIMEOUT_S) as client:
        yield client


class Case:
    """A pipeline with keys of its own."""

    def __init__(self, server, local, text, data_shard=0):
        slots = memoryview(server.snapshot().slots).cast("B").cast("H")
        tags = (f"{{{number}}}" for number in _numbers)
        data = next(tag for tag in tags if slots[slot_of_key(tag)] == data_shard)
        queue = next(tag for tag in tags if slots[slot_of_key(tag)] != data_shard)
        local.rpush(f"{queue}list", "a")
        local.execute_command("GEOADD", f"{queue}zset", 1, 1, "a")
        words = SCRIPTS | {"<dump>": local.dump(f"{queue}list")}
        lines = text.replace("D:", data).replace("Q:", queue).split("; ")
        self.commands = [[words.get(word, word) for word in line.split()] for line in lines]
        self.warm_up = [["SET", f"{tag}warm", 1] for tag in (data, queue)]
        self.text, self._local, self._queue = text, local, queue

    def has_arrived(self):
        return self._local.exists(f"{self._queue}jobs") or self._local.llen(f"{self._queue}list") != 1


def queued(client, commands):
    pipe = client.pipeline(transaction=False)
    for command in commands:
        pipe.execute_command(*command)
    return pipe


@contextlib.contextmanager
def sender(server, way):
    """A function that executes a pipeline on a connection of its own."""
    url = server.tcp if "tcp" in way else server.url
    if way == "port":
        with redis.Redis(port=server.resp_port, socket_timeout=TIMEOUT_S) as client:
            client.response_callbacks.clear()
            # The connection's I/O thread learns which scripts are confined, and which of them push.
            for name, script in SCRIPTS.items():
                client.eval(script, 1, name, "LPUSH")
            yield lambda commands: queued(client, commands).execute()
    elif "asyncio" in way:
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            client = shmcache.aio.Client(url, timeout=TIMEOUT_S)
            try:
                yield lambda commands: loop.run_until_complete(queued(client, commands).execute())
            finally:
                loop.run_until_complete(client.aclose())
    else:
        # The native dispatcher leaves a pipeline with PUBLISH to the planner in Python.
        last = [["PUBLISH", "news", 1]] if "python" in way else []
        with shmcache.connect(url, timeout=TIMEOUT_S) as client:
            yield lambda commands: queued(client, commands + last).execute()


WAYS = ["port", "shm", "shm-python", "shm-asyncio", "tcp", "tcp-python", "tcp-asyncio"]


@pytest.mark.parametrize("data_shard", [0, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize("way", WAYS)
def test_a_job_waits_for_its_data_and_other_pipelines_do_not(server, local, way, data_shard):
    ordered, parallel = (
        [Case(server, local, text, data_shard) for text in texts + at_port * (way == "port")]
        for texts, at_port in ((ORDERED, ORDERED_AT_PORT), (PARALLEL, PARALLEL_AT_PORT))
    )
    cases = ordered + parallel
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(cases)) as pool:
        senders = {case: stack.enter_context(sender(server, way)) for case in cases}
        for case, send in senders.items():
            send(case.warm_up)
        with stopped(server.worker_pid(data_shard)):
            calls = [pool.submit(send, case.commands) for case, send in senders.items()]
            for case in parallel:
                wait_until(case.has_arrived, 5, case.text)
            time.sleep(GRACE_S)
            assert [case.text for case in ordered if case.has_arrived()] == []
        for call in calls:
            call.result()
    assert [case.text for case in ordered if not case.has_arrived()] == []


def test_every_push_of_the_command_table_has_a_case():
    assert {text.split()[0] for text in PUSHING} == PUSHES


@pytest.mark.parametrize("way", WAYS)
def test_alternating_writes_and_pushes_share_their_round_trips(server, local, way):
    """With `--aof always` or `--ack`, each batch would wait for the disk or for a replica."""

    def batches():
        found = 0
        for shard in server.snapshot().shards:
            with wire(shard.endpoints[0]) as worker:
                found += worker.control("stats")["batches"]
        return found

    case = Case(server, local, "; ".join(["INCR D:job; LPUSH Q:jobs 1"] * 100))
    with sender(server, way) as send:
        send(case.warm_up)
        before = batches()
        assert send(case.commands)[:200] == sorted([*range(1, 101)] * 2)
        assert batches() - before < 10
