"""A router with several threads on one port, plain and with CURVE: its limits, and native calls."""

import asyncio
import contextlib
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import zmq

import shmcache
from shmcache.client.requests import shards
from shmcache.client.transport import liveness
from shmcache.errors import LimitExceeded, NotAuthorized, ProtocolError, WrongType
from shmcache.protocol.connections import curve
from shmcache.protocol.wire import codec, frames
from tests.security.conftest import router_figures
from tests.support import preloaded
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.wire import Wire

OUTSTANDING = 20
KEYS = [f"key{number}" for number in range(40)]


@pytest.fixture(scope="module", params=["plain", "curve"])
def site(request, keys):
    is_secured = request.param == "curve"
    options = {"curve": "on", **keys.of_server} if is_secured else {}
    with running_instance(
        workers=2, router_threads=12, outstanding_per_shard=OUTSTANDING, **options
    ) as found:
        yield SimpleNamespace(instance=found, keys=keys.of_client() if is_secured else {})


@pytest.fixture
def client(site, monkeypatch):
    # A ping would count as a request, and calls are not native until it is answered.
    monkeypatch.setattr(liveness, "CLIENT_PING_AFTER_S", 60)
    with shmcache.connect(site.instance.tcp, timeout=30, **site.keys) as found:
        found.mset(dict.fromkeys(KEYS, "v"))
        yield found


@pytest.fixture
def dealer(site):
    """Makes stock ZeroMQ clients."""

    def connect(**options):
        socket = context.socket(zmq.DEALER)
        for name, value in {"rcvtimeo": 30_000, **options}.items():
            setattr(socket, name, value)
        if site.keys:
            own = curve.load_keypair(site.keys["client_key"])
            curve.secure_client(socket, own, site.keys["server_key"].encode())
        socket.connect(site.instance.tcp)
        sockets.append(socket)
        return Wire(socket)

    context, sockets = zmq.Context(), []
    yield connect
    context.destroy(linger=0)


def routing_times(instance):
    tasks = Path(f"/proc/{instance.router_pid()}/task").iterdir()
    own = (task for task in tasks if (task / "comm").read_text().startswith("router "))
    return {task: int((task / "schedstat").read_text().split()[0]) for task in own}


def test_clients_spread_over_the_threads_and_share_a_shards_limit(site, dealer):
    clients = [dealer() for _ in range(2 * OUTSTANDING)]
    before = routing_times(site.instance)
    for one in clients:
        assert one.ask(["GET", "none"], flags=frames.READ_ONLY, slot=0) == [None]
    assert [spent > before[task] for task, spent in routing_times(site.instance).items()] == [True] * 3
    refused = router_figures(site.instance)["refused"]
    with stopped(site.instance.worker_pid(0)):
        for one in clients:
            one.send(["INCR", "{b}count"])
        wait_until(lambda: router_figures(site.instance)["refused"] == refused + OUTSTANDING)
        assert router_figures(site.instance)["outstanding"] == OUTSTANDING
    results = [one.receive()[1] for one in clients]
    assert sorted(one[0] for one in results if type(one) is list) == list(range(1, OUTSTANDING + 1))
    assert sum(isinstance(one, LimitExceeded) for one in results) == OUTSTANDING


@pytest.mark.parametrize("site", ["curve"], indirect=True)
def test_every_thread_refuses_a_strangers_key(site, keys):
    for _ in range(12):
        with pytest.raises(NotAuthorized):
            shmcache.connect(site.instance.tcp, **keys.of_client("stranger"))


def test_another_instance_cannot_share_the_port(site):
    words = f"-m shmcache.server --name={site.instance.name}b --ephemeral=true --workers=1 --memory=32MB"
    words += f" --router-threads=8 --listen={site.instance.tcp}"
    done = preloaded.run([sys.executable, *words.split()], capture_output=True, text=True, timeout=60)
    assert done.returncode and "Address already in use" in done.stderr


@pytest.mark.slow
def test_a_client_that_does_not_read_costs_little_memory_and_loses_no_reply(site, client, dealer):
    value, count = bytes(1 << 20), 400
    client.set("{b}large", value)
    router, lazy = psutil.Process(site.instance.router_pid()), dealer(rcvhwm=1, rcvbuf=4096)
    before, requests = router.memory_info().rss, router_figures(site.instance)["requests"]
    for _ in range(count):
        lazy.send(["GET", "{b}large"], flags=frames.READ_ONLY)
    polls = iter(range(1, 1 << 20))
    wait_until(lambda: router_figures(site.instance)["requests"] - next(polls) >= requests + count)
    assert client.get("{b}large") == value
    assert router.memory_info().rss - before < 150 << 20
    for number in range(1, count + 1):
        header, payload = lazy.socket.recv_multipart()
        assert (frames.request_id_of(header), len(payload) > len(value)) == (number, True)


@pytest.mark.slow_after_first
def test_random_messages_harm_no_other_client(site, client, dealer):
    chance, sender, pid = random.Random(58), dealer(), site.instance.router_pid()
    payloads = [codec.encode_commands([["GET", "{b}k"]]), codec.encode_control("clock", {}), b""]
    for number in range(3000):
        header = frames.pack_header(chance.choice([2, 4, 18, 6]), request_id=number)
        message = [bytearray(header), bytearray(chance.choice(payloads))]
        for frame in chance.choices(message, k=chance.randrange(3)):
            at = chance.randrange(len(frame) + 1)
            frame[at : at + chance.choice([0, 1, 1, 1])] = chance.randbytes(1)
        sender.socket.send_multipart(
            [*[b"hop"] * chance.choice([0, 0, 0, 2, 70]), *message][: chance.randint(1, 99)]
        )
    for _ in range(3000):
        sender.socket.recv_multipart()
    assert (client.get(KEYS[0]), site.instance.router_pid()) == (b"v", pid)
    sender.socket.send_multipart([b""] * 100)
    assert isinstance(sender.receive()[1], ProtocolError)


@contextlib.contextmanager
def only_native(monkeypatch):
    """A reply that takes over 50 ms is left to Python, so only sending there counts."""
    with monkeypatch.context() as patch:
        patch.setattr(shards.ShardPlanner, "plan", None)
        patch.setattr(shards.CommandPlanner, "plan", None)
        yield


def test_commands_pipelines_and_transactions_are_native_calls(site, client, monkeypatch):
    before = router_figures(site.instance)["requests"]
    with only_native(monkeypatch):
        assert client.mget(KEYS) == [b"v"] * len(KEYS)
        assert router_figures(site.instance)["requests"] == before + 2
        for is_transaction in (False, True):
            pipeline = client.pipeline(is_transaction)
            for key in KEYS:
                pipeline.set(key, key).get(key)
            assert pipeline.execute() == [result for key in KEYS for result in (True, key.encode())]
        assert client.delete(*KEYS) == len(KEYS)


def test_asyncio_tasks_send_natively_and_get_their_own_replies(site, client, monkeypatch):
    async def use(own, key):
        assert await own.set(key, key)
        assert await own.pipeline().get(key).exists(KEYS[-1]).execute() == [key.encode(), 1]
        return await own.get(key)

    async def run():
        async with shmcache.aio.connect(site.instance.tcp, timeout=30, **site.keys) as own:
            await own.ping()
            with only_native(monkeypatch):
                return await asyncio.gather(*(use(own, key) for key in KEYS[:8]))

    assert asyncio.run(run()) == [key.encode() for key in KEYS[:8]]


def test_python_continues_a_pipeline_of_which_one_shard_is_late_and_one_command_fails(site, client):
    client.delete("{a}n", "{b}n")
    pipeline = client.pipeline().incr("{a}n").incr("{b}n").lpush(KEYS[0], 1).incr("{a}n")
    with ThreadPoolExecutor(1) as pool:
        with stopped(site.instance.worker_pid(0)):
            results = pool.submit(pipeline.execute, False)
            with pytest.raises(TimeoutError):
                results.result(0.2)
        first, second, error, third = results.result()
    assert (first, second, type(error), third) == (1, 1, WrongType, 2)
    assert client.mget("{a}n", "{b}n") == [b"2", b"1"]


def test_a_forked_child_leaves_its_parents_connection_alone(client):
    if not (child := os.fork()):
        os._exit(int(client.get(KEYS[0]) != b"v"))
    assert (os.waitpid(child, 0)[1], client.get(KEYS[1])) == (0, b"v")


@pytest.mark.slow
@pytest.mark.parametrize("site", ["plain"], indirect=True)
def test_the_router_returns_the_memory_of_a_burst(site, client, dealer):
    def private_mb():
        memory = psutil.Process(site.instance.router_pid()).memory_info()
        return (memory.rss - memory.shared) >> 20

    client.set("{b}large", bytes(50_000))
    before, lazy = private_mb(), [dealer(rcvhwm=1, rcvbuf=4096) for _ in range(6)]
    for one in lazy * 1000:
        one.send(["GET", "{b}large"], flags=frames.READ_ONLY)
    wait_until(lambda: private_mb() > before + 150)
    # Their state lies behind the replies in the heap.
    assert all(dealer().ask(["PING"]) == ["PONG"] for _ in range(20))
    for one in lazy:
        one.socket.close(0)
    wait_until(lambda: private_mb() < before + 50)
