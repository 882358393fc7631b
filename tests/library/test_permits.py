"""When a read is local, and that it is sent whenever the port would do anything else."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shmcache.library import PREFIX
from tests.resp.replies import read_reply
from tests.support.instance import running_instance, wait_until
from tests.support.library import LIBRARY, SENT, SIGNATURES, LocalWire, packed
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.signals import stopped

ROOT = Path(__file__).resolve().parents[2]


def test_the_header_has_the_functions_and_the_guide_has_the_reasons():
    header = (PREFIX / "include/shmcache.h").read_text()
    assert set(re.findall(r"^\S.*shmcache_(\w+)\(.*;$", header, re.MULTILINE)) == SIGNATURES.keys()
    reasons = re.findall(r'=> c"(.*)"', (ROOT / "shmcache/engine/permits/src/reason.rs").read_text())
    guide = (ROOT / "docs/guides/local-reads.md").read_text()
    assert len(reasons) > 10 and [reason for reason in reasons if reason not in guide] == []


def test_a_local_read_needs_no_gateway(instance, connect):
    wire = connect("SET empty x", "GETRANGE empty 1 0")
    wire.ask([b"SET", b"empty", b""])

    def read_beside_a_stopped_gateway():
        wire.ask("PING")
        with stopped(instance.child_pid("gateway")):
            found = [wire.get(key) for key in (b"k", b"missing", b"empty")]
        return SENT not in found and found

    assert wait_until(read_beside_a_stopped_gateway) == [b"v", None, b""]


def test_local_reads_count_as_hits_and_not_as_commands(connect):
    wire, observer = connect(), connect("CONFIG RESETSTAT", greets=False)
    for _ in range(100):
        wire.ask("GET k")
    info = observer.ask("INFO all").decode()
    assert wire.stats.local > 90 and "keyspace_hits:100\r" in info
    assert sum(map(int, re.findall(r"cmdstat_get:calls=(\d+)", info))) == 100 - wire.stats.local


def test_no_read_overtakes_a_write(connect):
    wire = connect()
    for number in range(1, 200):
        wire.send(packed("GET k", "INCR n", "GET n")).send(packed("GET n"))
        assert [read_reply(wire) for _ in range(4)] == [b"v", number, b"%d" % number, b"%d" % number]
    assert 150 < wire.stats.local < 200


def test_a_value_that_looks_like_a_request_is_sent(connect):
    wire, inner = connect(), packed("GET k")
    request = packed([b"SET", b"outer", inner])
    head, _, tail = request.partition(inner)
    wire.send(head)
    time.sleep(0.05)  # the port has consumed as many bytes as the client has sent
    assert read_reply(wire.send(inner).send(tail)) == "+OK"
    assert wire.locally("GET outer") == inner


def test_the_permit_follows_database_and_protocol(connect):
    wire = connect("SELECT 3", "HSET k f 3")
    assert wire.locally("HGETALL k").kind == "*"
    wire.ask("HELLO 3")
    assert (wire.locally("HGETALL k").kind, wire.locally("GET missing")) == ("%", "_")
    assert wire.get(b"missing") in (None, SENT)
    wire.ask("RESET")
    assert (wire.locally("GET k"), wire.locally("GET missing")) == (b"v", "$-1")


@pytest.mark.parametrize(
    ("enter", "reply", "leave"),
    [
        ("MULTI", "+QUEUED", "EXEC"),
        ("CLIENT TRACKING ON", b"v", "CLIENT TRACKING OFF"),
        ("SUBSCRIBE news", "-ERR Can't execute 'get'", "UNSUBSCRIBE"),
    ],
)
def test_a_state_that_changes_reads_withholds_the_permit(connect, enter, reply, leave):
    wire = connect(enter)
    assert wire.remotely("GET k", "in a transaction").startswith(reply)
    wire.ask(leave)
    assert wire.locally("GET k") == b"v"


@pytest.mark.parametrize("mode", ["OFF", "SKIP"])
def test_a_muted_read_has_no_reply(connect, mode):
    wire = connect().send(packed(f"CLIENT REPLY {mode}"))
    wait_until(lambda: wire.get(b"k") is SENT and "muted" in wire.reason)
    assert wire.send(packed("GET k")).ask("CLIENT REPLY ON") == "+OK"


def test_errors_and_other_commands_are_sent(connect):
    wire = connect("LPUSH list a")
    assert wire.remotely("GET list", "an error").startswith("-WRONGTYPE")
    assert wire.remotely("GET k k", "an error").startswith("-ERR wrong number")
    reserved = packed([b"GET", b"\xffP\x00\xffk"])
    assert read_reply(wire.send(reserved)).startswith("-LIMIT")
    assert [wire.ask("DBSIZE"), wire.ask("KEYS k"), read_reply(wire.send(b"GET k\r\n"))] == [2, [b"k"], b"v"]
    assert wire.stats.local == 0


def test_a_monitor_sees_every_read(connect):
    wire = connect()
    wire.locally("GET k")
    monitor = connect("MONITOR", greets=False)
    assert wire.remotely("GET k", "checks every command") == b"v"
    assert read_reply(monitor).endswith('"GET" "k"')
    monitor.socket.close()
    wait_until(lambda: wire.traced("GET k")[1])


def test_a_pause_holds_reads(connect):
    wire, operator = connect(), connect(greets=False)
    wire.locally("GET k")
    began = time.monotonic()
    operator.ask("CLIENT PAUSE 300 ALL")
    assert wire.ask("GET k") == b"v"
    assert time.monotonic() - began >= 0.25


def test_a_killed_connection_reads_nothing(connect):
    wire = connect()
    wire.locally("GET k")
    assert connect(greets=False).ask(f"CLIENT KILL ID {wire.ask('CLIENT ID')}") == 1
    assert wire.get(b"k") is SENT and not LIBRARY.shmcache_is_alive(wire.handle)
    wait_until(lambda: wire.get(b"k") is SENT and "closed" in wire.reason)
    # Its place goes to the next connection.
    assert connect().locally("GET k") == b"v"
    assert wire.get(b"k") is SENT


@pytest.mark.slow
def test_a_client_that_only_reads_is_not_idle(connect):
    wire = connect("CONFIG SET timeout 1")
    try:
        until = time.monotonic() + 2.5
        while time.monotonic() < until:
            assert wire.ask("GET k") == b"v"
    finally:
        connect("CONFIG SET timeout 0")
    assert wire.stats.local > 20 * wire.stats.sent


def test_a_reply_above_the_output_limit_is_sent(connect):
    wire = connect([b"SET", b"large", bytes(20_000)])
    limit = [b"CONFIG", b"SET", b"client-output-buffer-limit"]
    wire.ask([*limit, b"normal 0 10000 60"])
    try:
        assert wire.remotely("GET large", "too large") == bytes(20_000)
    finally:
        wire.ask([*limit, b"normal 0 0 0"])
    assert wire.locally("GET large") == bytes(20_000)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_sends_on_inherited_connections_and_reads_on_its_own(instance, connect):
    wire = connect()
    wire.locally("GET k")
    if not (pid := os.fork()):
        code = 1
        try:
            with LocalWire(instance.resp_port) as own:
                code = int((wire.remotely("GET k", "fork"), own.locally("GET k")) != (b"v", b"v"))
        finally:
            os._exit(code)
    assert os.waitpid(pid, 0)[1] == 0
    # The child's traffic is not in the parent's counts.
    assert wire.remotely("GET k", "in flight") == b"v"


def test_threads_share_one_mapping(instance, connect):
    def count(number):
        with LocalWire(instance.resp_port) as wire:
            for turn in range(1, 200):
                assert wire.ask(f"INCR n{number}") == turn == int(wire.ask(f"GET n{number}"))
            return wire.stats.local

    with ThreadPoolExecutor(8) as threads:
        assert sum(threads.map(count, range(8))) > 8 * 190
    assert Path("/proc/self/maps").read_text().count(f"shmcache.{instance.name}.0.data") == 1


def test_the_handshake_is_refused_where_it_cannot_work(connect):
    wire = connect(greets=False)
    assert "need reader version 1" in wire.ask("CLIENT SHM 0")
    assert wire.ask("CLIENT SHM 2").startswith("+SHM ")
    replies = [wire.ask(command) for command in ("MULTI", "CLIENT SHM 1", "EXEC")]
    assert replies == ["+OK", "+QUEUED", ["-ERR CLIENT SHM is not allowed in this context"]]


def test_a_handshake_from_another_host_attaches_nothing(connect):
    wire = connect()
    _, name, token, place, holder = wire.line.split()
    for words in ([name, b"1", place, holder], [name + b"9", token, place, holder]):
        line = b" ".join([b"+SHM", *words])
        assert not LIBRARY.shmcache_attach(wire.handle, line, len(line))
        assert wire.remotely("GET k", "not in this /dev/shm") == b"v"


def test_a_real_redis_gets_every_request(redis_server_program):
    with real_redis(redis_server_program, "--maxclients", "2") as server:
        with LocalWire(server.port, "SET k v") as wire:
            assert (wire.is_attached, wire.remotely("GET k", "refused the handshake")) == (False, b"v")
            with LocalWire(server.port) as one_too_many:
                assert read_reply(one_too_many) == "-ERR max number of clients reached"


CHILD = """
import os, sys
from tests.support.library import LocalWire
if sys.argv[2] == "nobody":
    "".encode("idna")
    os.setuid(65534)
with LocalWire(int(sys.argv[1])) as wire:
    print(wire.traced("GET k"), wire.reason)
"""


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("how", "reason"), [("nobody", "no permission"), ("later", "another time namespace")]
)
def test_a_process_that_cannot_read_as_the_gateway_does_sends(instance, connect, how, reason):
    root_or_skip("other users and time namespaces")
    prefix = [program_or_skip("unshare"), "--time", "--fork", "--boottime=5"] if how == "later" else []
    if prefix and subprocess.run([*prefix, "true"], capture_output=True).returncode:
        pytest.skip("the kernel has no time namespaces")
    command = [*prefix, sys.executable, "-c", CHILD, str(instance.resp_port), how]
    output = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert output.startswith("(b'v', False)") and reason in output


def test_users_of_all_gateways_count_at_once():
    with running_instance(workers=1, resp="127.0.0.1:0", resp_processes=2, resp_password="secret") as own:
        with LocalWire(own.resp_port) as first:
            assert first.remotely("GET k", "may not read").startswith("-NOAUTH")
            for command in ("AUTH secret", "SET k v", "ACL SETUSER kim on >k %R~* +@read +@connection"):
                first.ask(command)
            first.ask("ACL SETUSER kim +getstamp +keystamp")
            for _ in range(100):
                with LocalWire(own.resp_port) as kim:
                    if kim.line.split()[1] != first.line.split()[1]:
                        kim.ask("AUTH kim k")
                        return check_changes_of_users(first, kim)
    pytest.fail("no connection has reached the other gateway")


def check_changes_of_users(operator, kim):
    for change, undo in (
        ("resetkeys ~other", "resetkeys %R~*"),
        ("-get", "+get"),
        ("resetkeys %W~*", "%R~*"),
    ):
        assert kim.locally("GET k") == b"v"
        operator.ask(f"ACL SETUSER kim {change}")
        assert kim.get(b"k") is SENT
        assert kim.remotely("GET k", "may not read").startswith("-NOPERM")
        operator.ask(f"ACL SETUSER kim {undo}")
    assert kim.locally("GET k") == b"v"
    operator.ask("ACL DELUSER kim")
    assert kim.get(b"k") is SENT


def test_reads_end_with_their_gateway_and_go_on_after_restarts():
    with running_instance(workers=2, resp="127.0.0.1:0") as own:
        with LocalWire(own.resp_port, "SET k v") as wire:
            wire.locally("GET k")
            with stopped(own.pid):
                os.kill(own.child_pid("gateway"), signal.SIGKILL)
                time.sleep(1.01)
                assert wire.get(b"k") is SENT and "renewal" in wire.reason
        with wait_until(lambda: reconnected(own), 30) as wire:
            assert wire.locally("GET k") == b"v"
            own.wait_healed(0, own.kill_worker(0))
            wait_until(lambda: wire.traced("GET k") == (b"v", True))
            own.stop()
            assert wire.get(b"k") is SENT
        assert not [*Path("/dev/shm").glob(f"shmcache.{own.name}.[pu][es][re]*")]
        own.start(workers=3, cold=True)
        with LocalWire(own.resp_port, "SET new 1") as wire:
            assert wire.locally("MGET k new") == ["$-1", b"1"]


def reconnected(instance):
    try:
        return LocalWire(instance.resp_port)
    except ConnectionError:
        return None


def test_a_new_gateway_revokes_the_permits_of_a_killed_one(instance, connect):
    wire = connect()
    wire.locally("GET k")
    with open(f"/dev/shm{wire.line.split()[1].decode()}", "rb", buffering=0) as region:
        os.kill(instance.child_pid("gateway"), signal.SIGKILL)
        with wait_until(lambda: reconnected(instance), 30):
            # The old permit may also have expired by now, so the view's serial shows it.
            assert os.pread(region.fileno(), 1, 64)[0] % 2 == 1
    assert wire.get(b"k") is SENT
