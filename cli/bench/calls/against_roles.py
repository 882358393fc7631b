"""The measurements of `shmcache bench against --roles`. This release's client drives all servers."""

import contextlib
import statistics
import tempfile
import time
from collections.abc import Iterator
from typing import Any, Final

import shmcache

from ...replication import relay_call
from ..common.launcher import HOST, WAIT_S_MAX, free_port, wait_for
from ..common.temporary import Instance, tcp_endpoint

_CHANGES: Final = 4
_BATCHES: Final = 100
_BATCH_KEYS: Final = 1000


def role_times(prefix: tuple[str, ...], python: str, storage: str) -> Iterator[tuple[str, float]]:
    """The seconds of each operation. `storage` is "memory" or "aof"."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as running:

        def serve(label: str, **options: Any) -> Instance:
            options |= {
                "workers": 1,
                "memory": 64 << 20,
                "pin": "false",
                "listen": f"tcp://{HOST}:{free_port()}",
            }
            if storage == "aof":
                options |= {"data_dir": f"{directory}/{label}", "aof": "always"}
            running.callback((server := Instance(options, label, prefix, python)).purge)
            return running.enter_context(server)

        first = serve("a")
        with shmcache.connect(f"shm://{first.name}", timeout=WAIT_S_MAX) as client:
            for batch in range(_BATCHES if storage == "aof" else 0):
                client.mset({f"{batch}:{number}": bytes(64) for number in range(_BATCH_KEYS)})
        first.end()
        first.purge()
        yield f"cold start ({storage})", first.start()
        names = [first.name, serve("b", replica_of=tcp_endpoint(first.name)).name]
        for call in "switchover", "promote":
            times = [_change(call, names[turn % 2], names[1 - turn % 2]) for turn in range(_CHANGES)]
            yield f"{call} ({storage})", statistics.median(times)


def _change(call: str, primary: str, replica: str) -> float:
    """Seconds from the command until the new primary has acknowledged a write."""
    wait_for(
        "the replica", lambda: any(link["caught_up"] for link in relay_call(replica, "replicas")["links"])
    )
    with shmcache.connect(f"shm://{primary}", ack=1, ack_timeout=30, timeout=WAIT_S_MAX) as client:
        client.set("before", 1)
    name, arguments = (primary, {"to": replica}) if call == "switchover" else (replica, {})
    with shmcache.connect(f"shm://{replica}", timeout=WAIT_S_MAX) as client:
        began = time.perf_counter()
        relay_call(name, call, arguments, WAIT_S_MAX)
        client.set("after", 1)
        return time.perf_counter() - began
