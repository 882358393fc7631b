"""The benchmarks that have no options but their size, and how they are called.

A benchmark is a function `run(keys) -> list[Row]`, in a module of its own; see docs/reference/benchmarks.md.
"""

import importlib
from typing import Annotated

import typer

from ..common.options import Json
from .common.plot import Plot
from .common.results import chosen_rows, emit

BENCHMARKS: dict[str, tuple[str, int, str]] = {
    "local": ("calls", 10_000_000, "Compare reads from shared memory with redis-py over a Unix socket, LMDB and a dict."),
    "network": ("calls", 10_000, "Compare round trips and pipelines with redis-py."),
    "pubsub": ("commands", 10_000, "Compare PUBLISH latency and fan-out with Redis, for the Python client and the Redis port."),
    "replication": ("cluster", 1_000_000, "Compare replication with Redis: throughput, lag, acknowledged writes and full sync."),
    "persistence": ("persistence", 2_000_000, "Compare snapshots, restarts and the append-only file (AOF) with Redis on the same disk."),
    "restart": ("persistence", 90_000_000, "Measure the warm restart of a large instance, up to its first reply."),
    "memory": ("memory", 10_000_000, "Compare bytes per key with Redis and Memcached, and measure fragmentation and the cost of eviction."),
    "collections": ("commands", 1_000_000, "Compare reads of small collections with redis-py, and memory use and large cross-shard commands with Redis."),
    "large": ("memory", 10_000_000, "Measure the slowest command on a very large hash, set, sorted set and list, and their deletion."),
    "growth": ("memory", 10_000_000, "Measure the slowest SET while an empty cache grows."),
    "contention": ("calls", 1_000, "Measure reads of keys that another process overwrites continuously."),
    "attach": ("persistence", 10_000_000, "Measure how long a worker and a client take to attach to existing data."),
}
"""Name -> folder of its module, default number of keys, what it measures."""
_WITHOUT_PEER = ("restart", "large", "growth", "contention", "attach")
MEMORY_ROWS = ("keys", "collections", "sizes", "types", "expiry", "set", "get", "large", "flood", "promotion")


def add_suite(group: typer.Typer) -> None:
    for name, (folder, keys, text) in BENCHMARKS.items():
        group.command(name, help=text)(_memory if name == "memory" else _command(folder, name, keys))


_Keys = Annotated[int, typer.Option("--keys", "-n", help="Number of keys, requests or messages. Fewer run faster.", min=100)]


def _command(folder: str, name: str, default_keys: int):  # type: ignore[no-untyped-def]
    def compared(keys: _Keys = default_keys, as_json: Json = False, plot: Plot = None) -> None:
        rows = importlib.import_module(f".{folder}.{name}", __package__).run(keys)
        emit({"benchmark": name, "keys": keys}, f"{name}, {keys:,} keys", rows, as_json, plot)

    def alone(keys: _Keys = default_keys, as_json: Json = False) -> None:
        compared(keys, as_json)

    return alone if name in _WITHOUT_PEER else compared


def _memory(
    keys: _Keys = BENCHMARKS["memory"][1],
    rows: Annotated[
        str,
        typer.Option(
            "--rows",
            help="Measurements: keys (bytes per key), collections (bytes per hash, list, set, sorted set and stream), "
            "sizes (memory taken as value sizes change), "
            "types (shared and private memory of a full server, for each data type), expiry (memory taken after it), "
            "set (into a full cache), get (with each policy), and the latency of SET while a large value, "
            "a flood of new keys or a promotion makes the server evict.",
        ),
    ] = ",".join(MEMORY_ROWS),
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    from .memory import memory

    found = memory.run(keys, chosen_rows(rows, MEMORY_ROWS))
    emit({"benchmark": "memory", "keys": keys}, f"memory, {keys:,} keys", found, as_json, plot)
