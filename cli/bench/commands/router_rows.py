"""The rows `router` and `remote`: ZeroMQ against Redis over TCP, both plain and encrypted (CURVE, TLS).

`router` measures the server, with one Python load generator for both. `remote` measures the Python client.
"""

import asyncio
import contextlib
import dataclasses
import itertools
import math
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psutil

from shmcache.protocol.commands import slot_of_key
from shmcache.protocol.connections import curve
from shmcache.protocol.wire import codec, frames

from ..common import dealers, load, temporary
from ..common.contest import OURS, REPLY_S_MAX, RunFailed, Sample, Server, alternate, compare
from ..common.launcher import HOST
from ..common.load import CLIENTS
from ..common.region import key_of
from ..common.results import Row
from ..common.timing import percentiles, thread_times_ns
from .port_rows import tls_port

_KEYS: Final = [key_of(number).decode() for number in range(1000)]
_CHANNEL: Final = "news"


@dataclass(frozen=True, slots=True)
class Work:
    title: str
    targets: tuple[float, float]
    """Our time as a multiple of the peer's: plain, and encrypted."""
    command: str = "GET"
    count: int = 1
    """Of commands in a request, or of an MGET's keys."""
    value_bytes: int = 64
    threads: int = 0
    """If set, the row has the CPU time of the busiest thread."""
    is_async: bool = False
    workers: int = 8
    """In the rows of `remote`."""


ROUTER: Final = {
    "get": Work("CPU time, GET", (1.8, 1.5)),
    "set": Work("CPU time, SET", (2.8, 2.2), "SET"),
    "get4k": Work("CPU time, GET of 4 KB", (2.0, 1.4), value_bytes=4096),
    "pipeline": Work("CPU time per GET in pipelines of 100", (1.0, 1.0), count=100),
    "threads": Work("busiest thread, GET, 16 router threads", (0.3, 0.3), threads=16),
    "publish": Work("CPU time, PUBLISH to one subscriber", (1.8, 1.1), "PUBLISH"),
}
REMOTE: Final = {
    "get": Work("GET over TCP", (0.9, 1.2)),
    "set": Work("SET over TCP", (1.2, 1.6), "SET"),
    "mget": Work("MGET of 10 over TCP", (1.0, 1.2), "MGET", 10),
    "pipeline": Work("pipeline of 100 SETs over TCP", (0.8, 0.8), "SET", 100),
    "wide": Work("pipeline of 100 SETs over TCP, 64 workers", (0.8, 0.8), "SET", 100, workers=64),
    "asyncio": Work("asyncio GET over TCP", (0.9, 1.2), is_async=True),
}


@dataclass(frozen=True, slots=True)
class _Contest:
    among: list[Server]
    ports: dict[str, int]
    keys: dict[str, Any]
    """The client's arguments for CURVE; empty without encryption."""
    hub: str
    """The endpoint for PUBLISH."""

    @property
    def endpoint(self) -> str:
        return f"tcp://{HOST}:{self.ports[OURS]}"

    def connections(self, server: Server, work: Work) -> Any:
        """A context manager that gives the sockets for `load.drive`."""
        if server.name != OURS:
            return load.connections(self.ports[server.name], CLIENTS, bool(self.keys))
        endpoint = self.hub if work.command == "PUBLISH" else self.endpoint
        if self.keys:
            return dealers.secured_connections(endpoint, CLIENTS, self._secure)
        return dealers.plain_connections(endpoint, CLIENTS)

    def _secure(self, socket: Any) -> None:
        own, server = curve.load_keypair(self.keys["client_key"]), curve.public_key(self.keys["server_key"])
        curve.secure_client(socket, own, server)

    def redis_options(self, server: Server) -> dict[str, Any]:
        # The certificate is the benchmark's own.
        tls = {"ssl": True, "ssl_cert_reqs": "none", "ssl_check_hostname": False} if self.keys else {}
        return {"host": HOST, "port": self.ports[server.name], **tls}

    def rows(self, work: Work, samples: dict[str, list[Sample]]) -> list[Row]:
        title, target = work.title + ", encrypted" * bool(self.keys), work.targets[bool(self.keys)]
        return compare(title, "us", f"<= {target}x peer", samples)


@contextlib.contextmanager
def _contest(among: list[Server], work: Work, tls: dict[str, str], **options: Any) -> Iterator[_Contest]:
    """The peers of `among`, and an instance of its own, all with the keys. Encrypted if `tls` is given."""
    import shmcache

    with contextlib.ExitStack() as running:
        keys = {}
        if tls:
            folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
            secret, public = curve.generate(folder, "node")
            keys = {"client_key": str(secret), "server_key": str(public)}
            options |= {"curve": "on", "keys": folder}
        name = running.enter_context(temporary.instance(label="-router", listen=f"tcp://{HOST}:0", **options))
        port = int(temporary.tcp_endpoint(name).rpartition(":")[2])
        ours = Server(OURS, port, f"shm://{name}", psutil.Process(temporary.snapshot_of(name).supervisor_pid))
        peers = [server for server in among if server.name != OURS]
        for client in (shmcache.connect(ours.url), *(peer.client() for peer in peers)):
            with client:
                client.mset(dict.fromkeys(_KEYS, "v" * work.value_bytes))
        ports = {peer.name: tls_port(peer, tls) if tls else peer.port for peer in peers}
        yield _Contest(
            [ours, *peers], ports | {OURS: port}, keys, temporary.snapshot_of(name).hub_endpoints[2]
        )


@contextlib.contextmanager
def _subscriber(contest: _Contest, server: Server) -> Iterator[None]:
    """A process of its own, which does not compete with the generator for the GIL."""
    ours = "shmcache.connect", {"url": contest.endpoint, **contest.keys}
    client, options = ours if server.name == OURS else ("redis.Redis", contest.redis_options(server))
    program = f"""
import {client.partition(".")[0]}
subscriber = {client}(**{options!r}).pubsub()
subscriber.subscribe({_CHANNEL!r})
for message in subscriber.listen():
    if message["type"] == "subscribe":
        print(flush=True)
"""
    with subprocess.Popen([sys.executable, "-P", "-c", program], stdout=subprocess.PIPE) as process:
        try:
            if process.stdout is None or not process.stdout.readline():
                raise RunFailed("the subscriber did not start")
            yield
        finally:
            process.kill()


def packet_of(commands: list[list[str]], *, is_secured: bool) -> bytes:
    flags = frames.READ_ONLY if commands[0][0] in ("GET", "MGET") else 0
    packet = frames.pack_header(flags, slot_of_key(commands[0][1])) + codec.encode_commands(commands)
    return packet if is_secured else dealers.as_zmtp(packet)


def _server_rows(contest: _Contest, work: Work, seconds: float, rounds: int) -> list[Row]:
    value = ["v" * work.value_bytes] * (work.command != "GET")
    pick, keys = random.Random(0).choices, [_CHANNEL] if work.command == "PUBLISH" else _KEYS
    requests = [[[work.command, key, *value] for key in pick(keys, k=work.count)] for _ in range(200)]
    own_packets = [packet_of(request, is_secured=bool(contest.keys)) for request in requests]
    packets = {True: own_packets, False: list(map(load.encode, requests))}

    def run(server: Server, count: float, per_s: float = 0) -> tuple[load.Result, Sample]:
        is_ours, count = server.name == OURS, max(CLIENTS, math.ceil(count))
        lines = 1 if is_ours else work.count * (1 if value else 2)
        pids = [process.pid for process in (server.process, *server.process.children(recursive=True))]
        with contest.connections(server, work) as sockets:
            before = thread_times_ns(pids)
            result = load.drive(sockets, packets[is_ours], lines, count, per_s)
            spent = [ns - before.get(thread, 0) for thread, ns in thread_times_ns(pids).items()]
        all_us, busiest_us = (ns / 1000 / count / work.count for ns in (sum(spent), max(spent)))
        return result, Sample(busiest_us if work.threads else all_us, all_us, result.p99_us)

    trial = max(CLIENTS, int(seconds * 2000))
    per_s = min(trial / run(server, trial)[0].seconds for server in contest.among)
    samples = alternate(contest.among, rounds, lambda server: run(server, per_s * seconds)[1])
    paced = {server.name: run(server, per_s * seconds / 2, per_s / 2)[0] for server in contest.among}
    return [
        dataclasses.replace(
            row,
            half_p99_us=paced[OURS].p99_us,
            peer_half_p99_us=paced[row.peer].p99_us if row.peer else None,
            half_lag_p99_us=paced[OURS].lag_p99_us,
        )
        for row in contest.rows(work, samples)
    ]


def _call(client: Any, work: Work) -> Callable[[], Any]:
    keys, value = itertools.cycle(_KEYS), "v" * work.value_bytes

    def pipeline() -> None:
        queued = client.pipeline(transaction=False)
        for key in itertools.islice(keys, work.count):
            queued.set(key, value)
        queued.execute()

    if work.command == "MGET":
        return lambda: client.mget(list(itertools.islice(keys, work.count)))
    if work.command == "GET":
        return lambda: client.get(next(keys))
    return pipeline if work.count > 1 else lambda: client.set(next(keys), value)


async def _client_sample(contest: _Contest, server: Server, work: Work, seconds: float) -> Sample:
    import redis.asyncio

    import shmcache.aio

    module: Any = (shmcache.aio if server.name == OURS else redis.asyncio) if work.is_async else None
    if server.name == OURS:
        client = (module or shmcache).connect(contest.endpoint, timeout=REPLY_S_MAX, **contest.keys)
    else:
        client = (module or redis).Redis(**contest.redis_options(server))
    async with contextlib.AsyncExitStack() as opened:
        await opened.enter_async_context(client) if work.is_async else opened.enter_context(client)
        call, clock, times = _call(client, work), time.perf_counter_ns, list[int]()
        for _ in range(3):
            await call() if work.is_async else call()
        meter, until = server.cpu_meter(), clock() + seconds * 1e9
        while not times or clock() < until:
            began = clock()
            await call() if work.is_async else call()
            times.append(clock() - began)
        found = percentiles(times)
        return Sample(found.p50_us, meter() / found.count, found.p99_us)


def _client_rows(contest: _Contest, work: Work, seconds: float, rounds: int) -> list[Row]:
    def measure(server: Server) -> Sample:
        return asyncio.run(_client_sample(contest, server, work, seconds))

    rows = contest.rows(work, alternate(contest.among, rounds, measure))
    return [dataclasses.replace(row, peer=row.peer and f"redis-py, {row.peer}") for row in rows]


def rows(
    among: list[Server], group: str, name: str, seconds: float, rounds: int, tls: dict[str, str]
) -> list[Row]:
    """The plain rows, and the encrypted ones if there is a certificate in `tls`."""
    work, found = (ROUTER if group == "router" else REMOTE)[name], []
    options = (
        {"workers": 2, "router_threads": work.threads} if group == "router" else {"workers": work.workers}
    )
    for encryption in ({}, tls) if tls else ({},):
        with _contest(among, work, encryption, **options) as contest, contextlib.ExitStack() as subscribed:
            for server in contest.among if work.command == "PUBLISH" else ():
                subscribed.enter_context(_subscriber(contest, server))
            found += (_server_rows if group == "router" else _client_rows)(contest, work, seconds, rounds)
    return found
