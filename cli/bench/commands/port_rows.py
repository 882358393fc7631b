"""The rows `port`, `sparse` and `contended`: commands through the Redis port, at peak and fixed rates."""

import contextlib
import dataclasses
import functools
import math
import random
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ..common import load
from ..common.contest import OURS, RunFailed, Sample, Server, alternate, compare, median
from ..common.launcher import HOST, PeerMissing, Process, free_port, program
from ..common.load import CLIENTS
from ..common.results import Row, missing
from ..common.timing import percentiles

KEYS_MAX: Final = 100_000
PREPARED_BYTES_MAX: Final = 2 << 20
"""Of the packets that the load generator cycles through."""
FILL_BATCH: Final = 100
RUN_S_MAX: Final = 600
SPARSE_PER_S: Final = 1000
GENERATOR_BUSY_MAX: Final = 0.9

_RANDOM: Final = "__rand_int__"
_KEY, _VALUE, _LIST = f"key:{_RANDOM}", "v" * 64, "list"
_USER: Final = "bench"
_SCRIPT: Final = "redis.call('get', KEYS[1]) return redis.call('set', KEYS[#KEYS], ARGV[1])"


@dataclass(frozen=True, slots=True)
class Work:
    title: str
    commands: list[list[str]]
    """One request."""
    lines: int = 1
    """In the reply to one request."""
    keys: int = KEYS_MAX
    db: int = 0
    acl: bool = False
    tls: bool = False


_GET: Final = Work("GET", [["GET", _KEY]], lines=2)
_SET: Final = Work("SET", [["SET", _KEY, _VALUE]])
WORKS: Final = {
    "get": _GET,
    "set": _SET,
    "hset": Work("HSET", [["HSET", "hash", f"field:{_RANDOM}", _VALUE]]),
    "lpush": Work("LPUSH", [["LPUSH", _LIST, _VALUE]], keys=0),
    "mset": Work("MSET of 10", [["MSET", *[_KEY, _VALUE] * 10]]),
    "del": Work("DEL of 3", [["DEL", _KEY, _KEY, _KEY]]),
    "eval1": Work("EVAL, one key", [["EVAL", _SCRIPT, "1", _KEY, _VALUE]]),
    "eval2": Work("EVAL, two keys", [["EVAL", _SCRIPT, "2", _KEY, _KEY, _VALUE]]),
    "publish": Work("PUBLISH, no subscriber", [["PUBLISH", "channel", _VALUE]], keys=0),
    "xadd": Work("XADD", [["XADD", "stream", "*", "field", _VALUE]], lines=2, keys=0),
    "xadd-maxlen": Work(
        "XADD with MAXLEN", [["XADD", "stream", "MAXLEN", "~", "1000", "*", "field", _VALUE]], lines=2, keys=0
    ),
    "set16k": Work("SET of 16 KB", [["SET", _KEY, "v" * (16 << 10)]], keys=1000),
    "brpop": Work("BRPOP with data", [["BRPOP", _LIST, "1"]], lines=5, keys=0),
    "multi": Work("MULTI of 5 SETs", [["MULTI"], *_SET.commands * 5, ["EXEC"]], lines=12),
} | {
    f"{plain.title.lower()}-{name}": Work(
        f"{plain.title}, {title}", plain.commands, plain.lines,
        db=int(name == "db1"), acl=name == "acl", tls=name == "tls",
    )
    for name, title in (("db1", "database 1"), ("acl", "ACL user"), ("tls", "TLS"))
    for plain in (_GET, _SET)
}  # fmt: skip


def tls_options(folder: Path) -> dict[str, str]:
    """shmcache's options for a TLS port with a new self-signed certificate."""
    certificate, key = str(folder / "certificate.pem"), str(folder / "key.pem")
    words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 -subj /CN=localhost"
    command = [program("openssl"), *words.split(), "-out", certificate, "-keyout", key]
    subprocess.run(command, capture_output=True, check=True, timeout=RUN_S_MAX)
    return {"resp_tls": str(free_port()), "resp_tls_cert": certificate, "resp_tls_key": key}


def tls_port(server: Server, tls: dict[str, str]) -> int:
    """Opens it first if the server is a peer."""
    import redis

    if server.name == OURS:
        return int(tls["resp_tls"])
    files = ("tls-cert-file", tls["resp_tls_cert"], "tls-key-file", tls["resp_tls_key"])
    port = free_port()
    try:
        with server.client() as client:
            client.config_set(*files, "tls-auth-clients", "no", "tls-port", port)
    except redis.ResponseError as error:
        raise PeerMissing(f"{server.name} has no TLS: {error}") from None
    return port


class _Runs:
    """The measurements of one kind of request."""

    def __init__(self, work: Work, pipeline: int, seconds: float, ports: dict[str, int]) -> None:
        """`ports`: where the load goes, by the server's name."""
        self.work, self.pipeline, self.seconds, self.ports = work, pipeline, seconds, ports
        self.keys = min(work.keys, math.ceil(seconds * 10_000) * FILL_BATCH)  # fewer in a trial
        packet = load.encode(work.commands) * pipeline
        # A number has as many digits as its placeholder has characters, as in redis-benchmark.
        template, pick = packet.replace(_RANDOM.encode(), b"%012d"), random.Random(0).choices
        self.packets = [
            template % tuple(pick(range(self.keys or 1), k=template.count(b"%")))
            for _ in range(max(1, min(self.keys, PREPARED_BYTES_MAX // len(packet))))
        ]

    def _fill(self, server: Server, packets: list[bytes], lines: int, count: int) -> None:
        with load.connections(server.port, 4, greeting=("SELECT", str(self.work.db))) as sockets:
            load.drive(sockets, packets, lines, count)

    def fill_keys(self, server: Server) -> None:
        one = load.encode(_SET.commands).replace(_RANDOM.encode(), b"%012d")
        firsts = range(0, self.keys, FILL_BATCH)
        if packets := [one * FILL_BATCH % tuple(range(first, first + FILL_BATCH)) for first in firsts]:
            self._fill(server, packets, FILL_BATCH, len(packets))

    def _restock(self, server: Server, requests: int) -> None:
        """Supplies what a run removes."""
        if self.work.commands[0][0] == "DEL":
            self.fill_keys(server)
        elif self.work.commands[0][0] == "BRPOP":
            # redis-benchmark can send one more pipeline on each connection than it was asked to.
            count = (requests + CLIENTS * self.pipeline) // FILL_BATCH + 1
            self._fill(server, [load.encode([["LPUSH", _LIST, *[_VALUE] * FILL_BATCH]])], 1, count)

    def generate(
        self, server: Server, count: int, per_s: float = 0, clients: int = CLIENTS
    ) -> tuple[load.Result, float]:
        """Sends `count` packets with our own generator. Also returns the server's CPU time per request."""
        work, requests = self.work, count * self.pipeline
        self._restock(server, requests)
        greeting = ("AUTH", _USER, _USER) if work.acl else ("SELECT", str(work.db))
        with load.connections(self.ports[server.name], clients, work.tls, greeting) as sockets:
            cpu_us = server.cpu_meter()
            result = load.drive(sockets, self.packets, work.lines * self.pipeline, count, per_s)
            return result, cpu_us() / requests

    def peak(self, server: Server, requests: float) -> Sample:
        work, count = self.work, max(CLIENTS, int(requests / self.pipeline))
        requests = count * self.pipeline
        if len(work.commands) > 1:
            result, cpu = self.generate(server, count)
            return Sample(requests / result.seconds, cpu, result.p99_us)
        self._restock(server, requests)
        port = self.ports[server.name]
        options = (
            f"-h {HOST} -p {port} -c {CLIENTS} -P {self.pipeline} -n {requests} -r {self.keys or 1} --csv"
        )
        options += f" --dbnum {work.db}" * bool(work.db) + " --tls --insecure" * work.tls
        options += f" --user {_USER} -a {_USER}" * work.acl
        command = [program("redis-benchmark"), *options.split(), *work.commands[0]]
        cpu_us = server.cpu_meter()
        done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_S_MAX)
        cpu = cpu_us() / requests
        # The columns: rate, then the mean, least, p50, p95, p99 and greatest latency in milliseconds.
        found = re.search(r',"([\d.]+|inf)"(?:,"[\d.]+"){4},"([\d.]+)","[\d.]+"$', done.stdout.strip())
        if done.returncode or not found:
            raise RunFailed(f"redis-benchmark at {server.name}: {done.stderr.strip()[:200]}")
        # Its clock has milliseconds, and for a shorter run it reports 0 or inf.
        return Sample(min(float(found[1]) or math.inf, requests * 1000), cpu, float(found[2]) * 1000)

    def rows(self, among: list[Server], rounds: int) -> list[Row]:
        # redis-benchmark times its TLS handshakes too, so those runs are longer.
        seconds = self.seconds * (2 if self.work.tls else 1)
        guesses = {}
        for server in among:  # two short runs that warm up and find the size of a round
            guess = self.peak(server, seconds * 2000).value
            guesses[server.name] = self.peak(server, guess * seconds / 4).value
        # All get the same number of requests, unless that would make a round too short to time.
        sizes = {name: seconds * max(min(guesses.values()), guess / 3) for name, guess in guesses.items()}
        samples = alternate(among, rounds, lambda server: self.peak(server, sizes[server.name]))
        per_s = (median(samples[OURS]) or 0) / 2
        count = math.ceil(per_s * self.seconds / self.pipeline)
        paced = {server.name: self.generate(server, count, per_s / self.pipeline)[0] for server in among}
        title = self.work.title + f", -P {self.pipeline}" * (self.pipeline > 1)
        target = ">= 1x" if self.work.title == "GET" else ">= 0.65x"
        ours = paced[OURS]
        limited = ["the generator limits the fixed rate"] * (ours.busy > GENERATOR_BUSY_MAX)
        return [
            dataclasses.replace(
                row,
                half_p99_us=ours.p99_us,
                peer_half_p99_us=paced[row.peer].p99_us if row.peer else None,
                half_lag_p99_us=ours.lag_p99_us,
                note="; ".join(filter(None, [*limited, row.note])),
            )
            for row in compare(title, "per s", target, samples)
        ]


def port(
    among: list[Server], work: Work, pipelines: list[int], seconds: float, rounds: int, tls: dict[str, str]
) -> list[Row]:
    ports: dict[str, int] = {}
    tables = [_Runs(work, pipeline, seconds, ports) for pipeline in pipelines]
    rows, able = [], []
    if work.tls and not tls:
        raise PeerMissing("openssl is not installed")
    with contextlib.ExitStack() as cleanup:
        for server in among:
            try:
                ports[server.name] = tls_port(server, tls) if work.tls else server.port
            except PeerMissing as reason:
                rows.append(missing(work.title, server.name, str(reason)))
                continue
            able.append(server)
            client = cleanup.enter_context(server.client())
            client.flushall()
            tables[0].fill_keys(server)
            if work.acl:
                rules = f"on >{_USER} ~key:* +@read +@write +@connection +config|get"
                client.execute_command("ACL", "SETUSER", _USER, *rules.split())
                cleanup.callback(client.acl_deluser, _USER)
        return [row for table in tables for row in table.rows(able, rounds)] + rows


def sparse(among: list[Server], seconds: float, rounds: int) -> list[Row]:
    """One connection writes so rarely that the server sleeps between two requests."""
    table = _Runs(
        dataclasses.replace(_SET, keys=FILL_BATCH), 1, seconds, {one.name: one.port for one in among}
    )

    def measure(server: Server) -> Sample:
        result, cpu_us = table.generate(server, math.ceil(2 * seconds * SPARSE_PER_S), SPARSE_PER_S, 1)
        return Sample(cpu_us, cpu_us, result.p99_us)

    return compare("CPU time, one SET per ms", "us", ">= 0.45x", alternate(among, rounds, measure))


def contended(among: list[Server], name: str, seconds: float, rounds: int) -> list[Row]:
    """A client's GET or SET, once per millisecond, while MSETs of the same keys saturate the server."""
    import redis

    import shmcache

    def measure(server: Server) -> Sample:
        connect: Any = shmcache.connect if server.name == OURS else redis.Redis.from_url
        options = f"-h {HOST} -p {server.port} -c {CLIENTS} -P 16 -n {1 << 30} -r {KEYS_MAX}"
        command = [program("redis-benchmark"), *options.split(), *WORKS["mset"].commands[0]]
        with connect(server.url) as client, Process(*command, kill=True) as msets:
            call = client.get if name == "get" else functools.partial(client.set, value=_VALUE)
            numbers = random.choices(range(KEYS_MAX), k=math.ceil(2 * seconds * SPARSE_PER_S))
            keys, times = [f"key:{number:012}" for number in numbers], []
            client.mset(dict.fromkeys(keys, _VALUE))
            for key in keys:
                time.sleep(1 / SPARSE_PER_S)
                began = time.perf_counter_ns()
                call(key)
                times.append(time.perf_counter_ns() - began)
            if msets.has_exited():
                raise RunFailed(f"redis-benchmark at {server.name} ended early")
            return Sample(percentiles(times).p99_us, 0)

    rows = compare(f"p99 of {name.upper()} beside MSETs", "us", "<= 2000", alternate(among, rounds, measure))
    return [dataclasses.replace(row, cpu_us=None, peer_cpu_us=None) for row in rows]
