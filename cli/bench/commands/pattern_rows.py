"""The rows `patterns`: the server's CPU time, with four workers, for what client libraries send."""

import itertools
import time
from collections.abc import Callable
from typing import Any, Final

import psutil

from ..common import temporary
from ..common.contest import OURS, Sample, Server, alternate, compare
from ..common.launcher import HOST, free_port
from ..common.results import Row

WORKERS: Final = 4
_DEPTH: Final = 100
_numbers = itertools.count()


def _script_pipeline(client: Any) -> None:
    """redis-py sends SCRIPT EXISTS before each such pipeline."""
    pipeline = client.pipeline(transaction=False)
    client.register_script("return redis.call('incr', KEYS[1])")(
        [f"n{next(_numbers) % 100}"], client=pipeline
    )
    pipeline.execute()


def _lock(client: Any) -> None:
    with client.lock(f"lock{next(_numbers)}", timeout=10):
        pass


def _pipelined(*commands: str) -> Callable[[Any], None]:
    """In the commands, `{0}` is a new number, and `{1}` and `{2}` are its remainder and quotient by 500."""

    def send(client: Any) -> None:
        pipeline = client.pipeline(transaction=False)
        for number in itertools.islice(_numbers, _DEPTH):
            for command in commands:
                pipeline.execute_command(*command.format(number, number % 500, number // 500).split())
        pipeline.execute()

    return send


def _requests(*commands: str, connects: bool = False) -> Callable[[Any], None]:
    """Each command waits for its reply. In the commands, `{0}` is a number below 500."""

    def send(client: Any) -> None:
        if connects:
            client.connection_pool.disconnect()
        number = next(_numbers) % 500
        for command in commands:
            client.execute_command(*command.format(number).split())

    return send


def _connection(*commands: str) -> Callable[[Any], None]:
    return _requests(*commands, "GET key0", connects=True)


def _handshake(client: Any) -> None:
    """Lettuce, and redis-py with RESP3, request notifications that neither server has."""
    client.connection_pool.disconnect()
    client.execute_command("HELLO", 3)
    client.pipeline(transaction=False).execute_command("CLIENT MAINT_NOTIFICATIONS", "ON").execute(False)
    client.get("key0")


def _counter_transaction(client: Any) -> None:
    client.pipeline().incr(key := f"rate{next(_numbers) % 500}").expire(key, 60).execute()


PATTERNS: Final[dict[str, tuple[str, Callable[[Any], None]]]] = {
    "script": ("a pipeline with a registered script", _script_pipeline),
    "lock": ("redis-py's lock", _lock),
    "visitors": (f"{_DEPTH} PFADDs to one key", _pipelined("PFADD visitors {0}")),
    "few-visitors": (f"{_DEPTH} PFADDs to keys with up to 500 elements", _pipelined("PFADD page{2} {0}")),
    "count": (f"{_DEPTH} PFCOUNTs", _pipelined("PFCOUNT full")),
    "counters": (f"{_DEPTH} HINCRBYs among 500 fields", _pipelined("HINCRBY counters field{1} 1")),
    "sliding": (f"{_DEPTH} pairs of GET and EXPIRE", _pipelined("GET key{1}", "EXPIRE key{1} 900")),
    "getex": (f"{_DEPTH} GETEXs", _pipelined("GETEX key{1} EX 900")),
    "named": ("a connection with CLIENT SETNAME", _connection("CLIENT SETNAME application")),
    "login": ("a connection with AUTH and SELECT", _connection("AUTH default secret", "SELECT 0")),
    "handshake": ("a connection with RESP3", _handshake),
    "quit": ("a connection that ends with QUIT", _requests("GET key0", "QUIT", connects=True)),
    "ready": ("a connection that checks INFO", _connection("INFO")),
    "session": ("a PHP session", _requests("GET key{0}", "SETEX key{0} 1440 data", connects=True)),
    "persistent": ("phpredis' persistent connection", _requests("ECHO check", "SELECT 0", "GET key{0}")),
    "fetch": ("a miss in Rails' cache", _requests("GET new{0}", "SET new{0} data PX 60000", "DEL new{0}")),
    "increment": ("a counter in Rails' cache", _requests("INCRBY n{0} 1", "TTL n{0}", "EXPIRE n{0} 60")),
    "rate": ("INCR and EXPIRE in a transaction", _counter_transaction),
    "scrape": (
        "a scrape by redis_exporter",
        _connection("CLIENT SETNAME exporter", "CONFIG GET *", "INFO ALL", "LATENCY LATEST", "SLOWLOG GET 1"),
    ),
}


def rows(among: list[Server], name: str, seconds: float, rounds: int) -> list[Row]:
    title, send = PATTERNS[name]

    def measure(one: Server) -> Sample:
        with one.client() as client:
            client.mset({f"key{number}": "v" * 64 for number in range(500)})
            client.pfadd("full", *range(5_000))
            send(client)
            cpu_us, count, until = one.cpu_meter(), 0, time.monotonic() + seconds
            while not count or time.monotonic() < until:
                send(client)
                count += 1
            return Sample(each := cpu_us() / count, each)

    port = free_port()
    with temporary.instance(label="-patterns", workers=WORKERS, resp=f"{HOST}:{port}") as instance:
        ours = Server(OURS, port, "", psutil.Process(temporary.snapshot_of(instance).supervisor_pid))
        peers = [one for one in among if one.name != OURS]
        return compare(f"CPU time, {title}", "us", ">= 0.2x", alternate([ours, *peers], rounds, measure))
