"""The router tells what became of each write of a broken connection. The clients are plain DEALERs."""

import contextlib
import itertools
import os
import select
import socket
import struct
from types import SimpleNamespace

import msgpack
import pytest
import zmq

from shmcache import _engine
from shmcache.limits import OUTCOMES_BYTES_MAX, OUTCOMES_IDS_MAX, SESSION_BYTES_MAX
from shmcache.protocol.connections import curve, libzmq
from shmcache.protocol.wire import codec, frames
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped, suspend

pytestmark = pytest.mark.slow
CAUGHT_UP = 8


def result_of(reply):
    """The only result, or the code of a refusal."""
    found = msgpack.unpackb(reply[-1])
    return msgpack.unpackb(found.data)[0] if reply[-2][1] & frames.ERROR else found[0]


class Dealer:
    def __init__(self, context, endpoint, token=None, keys=None):
        self.token, self.ids = token or _engine.SESSION_PREFIX + os.urandom(16), itertools.count(1)
        self.socket = context.socket(zmq.DEALER)
        self.socket.routing_id, self.socket.rcvtimeo = self.token, 30_000
        self.socket.reconnect_ivl = -1
        if keys:
            curve.secure_client(self.socket, *keys)
        self.socket.connect(endpoint)

    def send(self, *command, flags=0, hops=(), number=None):
        number = number or next(self.ids)
        payload = msgpack.packb(command if flags & frames.CONTROL else [command])
        self.socket.send_multipart([*hops, frames.pack_header(flags, request_id=number), payload])
        return number

    def receive(self):
        return result_of(self.socket.recv_multipart())

    def ask(self, *command, flags=0):
        self.send(*command, flags=flags)
        return self.receive()

    def call(self, name, **arguments):
        return self.ask(name, arguments, flags=frames.CONTROL)

    def settle(self, old, *ids):
        found = self.call("outcomes", token=old.token, ids=ids)
        return found and [one if isinstance(one, str) else result_of(one) for one in found]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder, keys = tmp_path_factory.mktemp("keys"), {}
    for name in ("server", "one", "other"):
        curve.generate(folder, name)
        keys[name] = curve.load_keypair(folder / f"{name}.key")
    (folder / "allowed").write_bytes(keys["one"].public + b"\n" + keys["other"].public + b"\n")
    options = {"curve": "on", "server_key": str(folder / "server.key"), "authorized": str(folder / "allowed")}
    with running_instance(workers=1, router_threads=12, unavailable_wait=30_000, **options) as instance:
        yield SimpleNamespace(instance=instance, keys=keys)


@pytest.fixture
def connect(site):
    def connect(key="one", *, token=None, opens=True):
        dealers.append(
            Dealer(context, site.instance.tcp, token, (site.keys[key], site.keys["server"].public))
        )
        if opens:
            assert len(dealers[-1].call("clock", open=True)["router"]) == 8
        return dealers[-1]

    context, dealers = zmq.Context(), []
    yield connect
    context.destroy(linger=0)


def test_only_tokens_need_a_session(connect):
    dealer, stock = connect(opens=False), connect(token=b"stock", opens=False)
    refusals = dealer.ask("INCR", "a"), dealer.ask("GET", "a", flags=frames.READ_ONLY), dealer.call("clock")
    assert refusals == ("NOSESSION",) * 3
    assert list(stock.call("clock", open=True)) == ["us", "release"]
    assert stock.ask("INCR", "a") == 1
    assert [connect().settle(one, 2) for one in (dealer, stock)] == [None, None]


def test_any_thread_tells_the_outcomes_and_the_session_stays_closed(connect):
    new = connect()
    for old in [connect() for _ in range(10)]:
        assert old.ask("INCR", old.token) == 1
        old.send("INCR", old.token, flags=CAUGHT_UP, hops=[b"hop"])
        reply = old.socket.recv_multipart()
        for _ in range(2):
            assert new.call("outcomes", token=old.token, ids=[2, 3, 5]) == ["forgotten", reply, "never"]
            assert old.call("clock", open=True) == old.ask("INCR", old.token, flags=CAUGHT_UP) == "NOSESSION"
        assert new.ask("INCR", old.token) == 3


def test_a_write_at_a_worker_is_pending_and_its_reply_outlives_the_connection(site, connect):
    old, new = connect(), connect()
    assert old.ask("INCR", "b") == 1
    with stopped(site.instance.worker_pid()):
        number = old.send("INCR", "b")
        old.ask("clock", {}, flags=frames.CONTROL | CAUGHT_UP)
        old.socket.close(0)
        assert new.settle(old, number) == ["pending"]
    wait_until(lambda: new.settle(old, number) == [2])


def test_each_part_of_a_bundle_has_its_outcome(connect):
    old, batch = connect(), codec.encode_commands([("INCR", "c")])
    old.ask("INCR", "c")
    parts = (struct.pack("<I", len(batch)) + frames.pack_header(request_id=one) + batch for one in (3, 4))
    old.socket.send_multipart([frames.pack_header(frames.CONTROL | CAUGHT_UP, 2), b"\xc1" + b"".join(parts)])
    old.socket.recv_multipart()
    new = connect()
    wait_until(lambda: new.settle(old, 2, 3, 4) == ["forgotten", 2, 3])


def test_another_key_can_neither_read_nor_close_nor_use_a_session(connect):
    old = connect()
    assert old.ask("INCR", "d") == 1
    assert connect("other").settle(old, 2) is None
    assert old.ask("INCR", "d") == 2
    for _ in range(6):
        assert connect("other", token=old.token, opens=False).ask("INCR", "d", flags=CAUGHT_UP) == "NOSESSION"
    assert connect().settle(old, 2, 3) == [1, 2]


def test_malformed_arguments_close_nothing(connect):
    one = connect()
    for ids in (None, 1, [-1], [1.0], [True], ["1"], [1] * (OUTCOMES_IDS_MAX + 1)):
        assert one.call("outcomes", token=one.token, ids=ids) == "PROTOCOL"
    assert one.call("outcomes", token="text", ids=[]) == "PROTOCOL"
    assert one.call("outcomes", token=b"", ids=[2**64 - 1]) is None
    assert one.ask("INCR", "e") == 1


def test_large_replies_are_returned_in_turns_or_forgotten(connect):
    old, new, value = connect(), connect(), bytes(OUTCOMES_BYTES_MAX)
    old.ask("SET", "f", value)
    last = 2 + SESSION_BYTES_MAX // len(value)
    assert all(old.ask("GETEX", "f") == value for _ in range(2, last))
    assert new.settle(old, 3, 4, last, last + 1) == ["forgotten", value, "pending", "never"]
    assert new.settle(old, last) == [value]


def test_a_workers_death_answers_every_request_and_none_runs_twice(site, connect):
    instance, old, new, stock = site.instance, connect(), connect(), connect(token=b"earlier", opens=False)
    old.ask("SET", "lock", "holder")
    taken = old.send("SET", "lock", "waiter", "NX", "WAIT", 30_000)
    assert old.ask("INCR", "g") == 1
    assert stock.ask("INCR", "g") == 2
    # The supervisor starts no successor meanwhile.
    with stopped(instance.pid):
        suspend(instance.worker_pid())
        untaken = old.send("INCR", "g")
        stock.send("INCR", "g")
        assert "us" in old.call("clock")
        assert "us" in stock.call("clock")
        instance.kill_worker()
        assert [old.receive(), old.receive(), stock.receive()] == [
            "OUTCOMEUNKNOWN",
            "UNAVAILABLE",
            "UNAVAILABLE",
        ]
        waiting = old.send("INCR", "g")
        stock.send("INCR", "g")
        assert "us" in old.call("clock")
        assert "us" in stock.call("clock")
        assert new.settle(old, taken, untaken, waiting) == ["OUTCOMEUNKNOWN", "UNAVAILABLE", "UNAVAILABLE"]
    assert [stock.receive(), stock.ask("GET", "g")] == [3, b"3"]


class Forwarding:
    """A routing thread with small limits. It hands every write to the test, as a replica's does to Python."""

    def __init__(self, context, **limits):
        assert libzmq.is_native()
        self.context, self.socket, self.dealers = context, context.socket(zmq.ROUTER), []
        self.socket.router_mandatory = self.socket.sndhwm = 1
        self.socket.bind("inproc://router")
        names = """outstanding_per_client outstanding_per_shard waiters unavailable_wait_ms backlog_bytes
            deferred_requests deferred_bytes sessions session_replies session_bytes sessions_bytes
            reply_age_ms outcomes_bytes"""
        limits = dict.fromkeys(names.split(), 1 << 20) | {"unread_bytes": (1 << 20, 1 << 20)} | limits
        self.native = _engine.Router([(0, self.socket.underlying)], 1, **limits)
        view = {"guards": [], "reader": None, "table_code": 0, "epoch": 0, "logs": [], "cluster": None}
        self.native.set_view(slots=bytes(2 * _engine.SLOT_COUNT), forwards=True, **view)

    def is_open(self, dealer, opens=False):
        hello = [dealer.token + b"\0", frames.pack_header(request_id=next(dealer.ids)), b""]
        return self.native.check_session(hello, b"", opens)

    def connect(self):
        self.dealers.append(Dealer(self.context, "inproc://router"))
        assert self.is_open(self.dealers[-1], opens=True)
        return self.dealers[-1]

    def take(self, dealer):
        number = dealer.send("INCR", "k")
        assert select.select([self.native], [], [], 30)[0]
        [(_, (message, _key))] = self.native.take_events()
        self.native.finish(message[:-2], number, None)
        return message

    def write(self, dealer, size=1):
        message = self.take(dealer)
        self.native.answer([*message[:-1], bytes(size)])
        return frames.request_id_of(message[-2])

    def verdicts(self, dealer, *ids):
        found = self.native.outcomes(dealer.token, b"", list(ids))
        return found and [one if isinstance(one, str) else "kept" for one in found]


@pytest.fixture
def forwarding():
    def start(**limits):
        router = Forwarding(context, **limits)
        stack.callback(context.destroy, 0)
        stack.callback(router.native.stop, 0)
        routers.append(router)
        return router

    context, routers = zmq.Context(), []
    with contextlib.ExitStack() as stack:
        yield start


def test_limits_forget_replies_but_no_pending_write(forwarding):
    router = forwarding(session_replies=2, session_bytes=5000)
    router.take(one := router.connect())
    ids = [router.write(one, size) for size in (1, 1, 1, 5000)]
    assert router.verdicts(one, 2, *ids, 7) == ["pending", "forgotten", "kept", "kept", "forgotten", "never"]


def test_a_greedy_client_displaces_only_its_own_replies(forwarding):
    router = forwarding(sessions_bytes=50_000)
    modest, greedy = router.connect(), router.connect()
    number, ids = router.write(modest, 5000), [router.write(greedy, 5000) for _ in range(20)]
    assert router.verdicts(modest, number) == ["kept"]
    assert router.verdicts(greedy, ids[10], ids[-1]) == ["forgotten", "kept"]


def test_old_replies_are_forgotten(forwarding):
    router = forwarding(reply_age_ms=20)
    number = router.write(one := router.connect())
    wait_until(lambda: router.verdicts(one, number) == ["forgotten"])


def test_the_least_recently_used_session_goes_and_never_denies_its_writes(forwarding):
    router = forwarding(sessions=2)
    busy, idle = router.connect(), router.connect()
    number = router.write(idle)
    router.write(busy)
    router.connect()
    assert (router.is_open(busy), router.is_open(idle), router.verdicts(idle, number)) == (True, False, None)
    router.is_open(idle, opens=True)
    assert router.verdicts(idle, number) == ["forgotten"]


@pytest.mark.parametrize("size", [1, 10_000])
def test_a_dropped_reply_closes_the_session_and_is_kept(forwarding, size):
    router = forwarding(unread_bytes=(1 << 20, 10_000))
    router.context.rcvhwm = 3
    one = router.connect()
    writes = (router.write(one, size) for _ in range(10))
    dropped = next(number for number in writes if not router.is_open(one))
    assert router.verdicts(one, dropped) == ["kept"]


def test_a_line_says_caught_up_only_while_no_reply_is_owed():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as ours,
    ):
        line, watch = _engine.Line.of_connection(ours.fileno(), 1000, b""), _engine.TcpWatch(ours.fileno())
        line.set_session(0, float("inf"), True)
        with server.accept()[0] as theirs:
            for _ in range(2):
                for payload in (b"abc", b"d"):
                    line.send(frames.pack_header(request_id=_engine.next_request_id()), payload)
                assert line.largest_owed == 3
                theirs.sendall(theirs.recv(60, socket.MSG_WAITALL))
                assert [wait_until(line.take)[0][1] for _ in range(2)] == [CAUGHT_UP, 0]
                assert line.largest_owed == 0
            # The kernel may count the SYN.
            wait_until(lambda: watch.traffic() in [(120, 120, False), (120, 121, False)])
            assert watch.is_open
            os.dup2(theirs.fileno(), ours.fileno())
            assert (watch.is_open, watch.traffic()) == (False, (0, 0, False))
