"""A pipelined read never shows an earlier state than the commands before it, by any way in."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from tests.support.instance import running_instance
from tests.support.signals import stopped
from tests.support.tiers import scaled

from .test_job_order import GRACE_S, TIMEOUT_S, WAYS, Case, queued, sender
from .test_pipelines import ELEMENTS, OK, Client

# Keys with `D:` are in the stopped shard, and those with `Q:` in another. `large` is a large list.
LATE = [
    "INCR D:a; GET Q:flag",
    "INCR D:a; GET D:a; GET Q:flag; SET Q:other 1; SET D:b 1",
    "INCR D:a; GET Q:flag; DEL Q:flag",
    "INCR D:a; MGET Q:flag Q:flag",
    "INCR Q:a; LPOS D:large x; GET Q:flag",
    "LPOS D:large x; GET Q:flag",
    "INCR D:a; LRANGE Q:large 0 0",
    f"{'INCR D:a; ' * 70}GET Q:flag; DEL Q:flag",
    f"INCR D:a; {'GET Q:flag; ' * 70}INCR D:a",
]
LATE_AT_PORT = ["INCR D:a; MULTI; GET Q:flag; EXEC"]


@pytest.fixture(scope="module")
def server():
    with running_instance(workers=2, resp="127.0.0.1:0", resp_threads=1) as instance:
        yield instance


@pytest.fixture(scope="module")
def local(server):
    with shmcache.connect(server.url, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def port(server):
    with contextlib.closing(Client(server.resp_port)) as client:
        yield client


@pytest.mark.parametrize("data_shard", [0, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize("way", WAYS)
def test_a_read_waits_for_the_commands_before_it(server, local, way, data_shard):
    cases = [Case(server, local, text, data_shard) for text in LATE + LATE_AT_PORT * (way == "port")]
    tags = [[command[1].removesuffix("warm") for command in case.warm_up] for case in cases]
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(cases)) as pool:
        senders = [stack.enter_context(sender(server, way)) for _ in cases]
        for case, send, (data, other) in zip(cases, senders, tags, strict=True):
            send([*case.warm_up, ["SET", f"{other}flag", "old"], ["RPUSH", f"{data}large", *ELEMENTS]])
            send([["RPUSH", f"{other}large", "old", *ELEMENTS]])
        with stopped(server.worker_pid(data_shard)):
            calls = [pool.submit(send, case.commands) for case, send in zip(cases, senders, strict=True)]
            time.sleep(GRACE_S)
            for _, other in tags:
                local.set(f"{other}flag", "new")
                local.lpush(f"{other}large", "new")
        replies = {case.text: repr(call.result()) for case, call in zip(cases, calls, strict=True)}
    assert [text[:60] for text, reply in replies.items() if "old" in reply or "new" not in reply] == []


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", WAYS)
def test_pipelined_reads_never_go_back_beside_a_writer(server, local, way):
    names, is_over = [f"k{number}" for number in range(6)], False
    reads = [["GET", name] for name in names]
    shapes = [
        reads,
        [["INCR", "hits"], *reads],
        [one for read in reads for one in (read, ["TOUCH", read[1]], ["PERSIST", read[1]])],
    ]

    def write():
        version = 0
        while not is_over:
            local.mset(dict.fromkeys(names, version := version + 1))

    local.mset(dict.fromkeys(names, 0))
    with sender(server, way) as send, ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            for commands in shapes * scaled(60, 2000):
                replies = zip(commands, send(commands), strict=False)
                versions = [int(reply) for command, reply in replies if command[0] == "GET"]
                assert versions == sorted(versions), commands
        finally:
            is_over = True
        writing.result()


@pytest.mark.parametrize("way", WAYS)
def test_reads_keep_their_place_among_the_writes_of_their_key(server, local, way):
    text = "SET D:a 1; SET Q:a 1; GET D:a; GET Q:a; HGET Q:h f; INCR D:b; "
    for padding in ("", "SET D:b 1; " * 70):
        for last in ("INCR D:a", "DEL Q:b Q:a", "MSET D:a 2 Q:a 2", "EVAL <count> 1 Q:a", "RENAME D:b D:a"):
            with sender(server, way) as send:
                case = Case(server, local, padding + text + last)
                send(case.warm_up)
                assert send(case.commands)[: len(case.commands)][-5:-2] == [b"1", b"1", None], last


@pytest.mark.parametrize("way", [way for way in WAYS if "python" not in way])
def test_reads_among_writes_need_no_worker(server, local, way):
    case = Case(server, local, "INCR Q:a; GET D:warm; " + "INCR Q:b; " * 70 + "GET Q:b")
    with sender(server, way) as send:
        send(case.warm_up)
        with stopped(server.worker_pid(0)):
            assert send(case.commands) == [1, b"1", *range(1, 71), b"70"]


@pytest.mark.parametrize("way", ["shm", "shm-asyncio"])
def test_a_client_that_sends_only_mixed_pipelines_uses_all_workers(server, local, way):
    case = Case(server, local, "INCR Q:a; GET D:a; GET Q:a")
    with sender(server, way) as send:
        assert [send(case.commands)[2] for _ in range(3)] == [b"1", b"2", b"3"]
        with stopped(server.worker_pid(0)):
            assert send(case.commands) == [4, None, b"4"]


@pytest.mark.slow
def test_a_read_follows_a_write_that_the_router_has_refused_at_first():
    with running_instance(workers=2, outstanding_per_client=1) as one, shmcache.connect(one.url) as client:
        for way in "tcp", "tcp-asyncio":
            case = Case(one, client, "INCR D:a; INCR Q:a; GET Q:a; GET D:a")
            with sender(one, way) as send:
                for count in range(1, 6):
                    assert list(map(int, send(case.commands))) == [count] * 4


def test_a_pipeline_with_some_writes_takes_one_frame_for_each_shard(server, port):
    names = [f"key{number}" for number in range(200)]
    commands = [("GET", name) if at % 10 else ("SET", name, 1) for at, name in enumerate(names)]
    before = port.frames()
    assert port.pipeline(*commands) == [OK, *[None] * 9] * 20
    assert port.frames() - before <= 4
    with shmcache.connect(server.url, decode_responses=True) as client:
        # The first pipeline opens the channels.
        for _ in range(2):
            before = port.frames()
            replies = queued(client, [*commands, ("GET", names[0])]).execute()
        assert replies == [True, *[None] * 9] * 20 + ["1"]
        assert port.frames() - before <= 2


def test_reads_that_alternate_with_writes_of_their_keys_share_frames(port):
    before = port.frames()
    commands = [one for key in range(100) for one in (("SET", key, key), ("GET", key), ("DEL", key))]
    assert port.pipeline(*commands)[1::3] == [b"%d" % key for key in range(100)]
    assert port.frames() - before <= 10


@pytest.mark.parametrize("tag", ["", "{large}"], ids=["spread", "one shard"])
def test_large_replies_after_a_write_stay_within_the_output_limit(port, tag):
    value, setting = bytes(1 << 18), port("CONFIG", "GET", "client-output-buffer-limit")
    port.pipeline(*(("SET", f"{tag}{number}", value) for number in range(4)))
    assert port("CONFIG", "SET", setting[0], "normal 4mb 0 0") == OK
    try:
        port.send(*[("SET", f"{tag}a", 1), *(("GET", f"{tag}{number % 4}") for number in range(100))] * 2)
        assert all(port.reply() in (OK, value) for _ in range(202))
    finally:
        assert port("CONFIG", "SET", *setting) == OK


def test_eval_and_evalsha_of_one_script_keep_their_order(server, local, port):
    script = "return redis.call('INCR', KEYS[1])"
    slow, fast = (command[1] for command in Case(server, local, "PING").warm_up)
    calls = [("EVAL", script), ("EVALSHA", port("SCRIPT", "LOAD", script))]
    for order, fails in ((calls, [False, False]), (calls[::-1], [True, False])):
        # The I/O thread learns that the script is confined.
        port.pipeline(*((*call, 1, slow) for call in calls))
        assert port("SCRIPT", "FLUSH") == OK
        with stopped(server.worker_pid(0)):
            port.send((*order[0], 1, slow), (*order[1], 1, fast))
            time.sleep(GRACE_S)
        assert [reply == "-NOSCRIPT" for reply in port.replies(2)] == fails


@pytest.mark.parametrize(
    "more", [[("SCRIPT", "LOAD", "return 1")], [("INCR", "n")] * 8200], ids=["script", "long"]
)
def test_swapdb_runs_in_any_transaction(port, more):
    commands = [("SELECT", 5), ("FLUSHDB",), ("SET", "a", 1), ("MULTI",), ("SWAPDB", 5, 6), *more, ("EXEC",)]
    assert port.pipeline(*commands)[-1][0] == OK
    assert port.pipeline(("GET", "a"), ("SELECT", 6), ("GETDEL", "a")) == [None, OK, b"1"]


@pytest.mark.parametrize("is_late", [False, True], ids=["before it begins", "while it is parked"])
@pytest.mark.parametrize("streams", ["D:s 0", "D:s Q:s 0 0"])
def test_a_blocking_read_that_has_data_survives_a_half_close(server, local, port, streams, is_late):
    case = Case(
        server, local, f"XADD D:s 1 f v; XREAD BLOCK 0 STREAMS {streams}; SET Q:a 1; BLPOP Q:l 0; SET Q:a 2"
    )
    port(*case.commands[0])
    with stopped(server.worker_pid(0) if is_late else server.child_pid("gateway")):
        port.send(*case.commands[1:])
        time.sleep(GRACE_S * is_late)
        port.socket.shutdown(socket.SHUT_WR)
        time.sleep(GRACE_S * is_late)
    assert port.reply()[0][1] == [[b"1-0", [b"f", b"v"]]]
    assert port.file.read() == b"+OK\r\n"
    assert local.get(case.commands[2][1]) == b"1"
