"""A server that lives as long as a benchmark: its own name, its data removed at the end."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from shmcache.errors import ShmcacheError, Unavailable
from shmcache.protocol.shm.directory import Directory

from ..replication import relay_call

STOP_S_MAX = 30.0
SYNC_S_MAX = 900.0


@contextlib.contextmanager
def instance(prefix: tuple[str, ...] = (), python: str = sys.executable, label: str = "", **options: Any) -> Iterator[str]:
    """Start an ephemeral instance with options of shmcache.config, behind the words of `prefix`; gives its name. Raises Unavailable with its last words."""
    name = f"bench-{os.getpid()}{label}"
    words = {"name": name, "ephemeral": "true", "log_level": "warning"} | options
    flags = [f"--{key.replace('_', '-')}={value}" for key, value in words.items()]
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(
            [*prefix, python, "-m", "shmcache.server", *flags], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True
        )  # fmt: skip
        try:
            assert process.stdout is not None
            if "ready" not in process.stdout.readline():
                process.wait(STOP_S_MAX)
                log.seek(0)
                last = log.read().strip().splitlines()[-1:]
                raise Unavailable(f"the benchmark's server did not start: {''.join(last)}")
            yield str(words["name"])
        finally:
            _end(process)


@contextlib.contextmanager
def replica_of(primary: str, **options: Any) -> Iterator[str]:
    """A replica of that instance, once it has caught up. Raises Unavailable."""
    with contextlib.closing(Directory.open(primary)) as directory:
        address = next(one for one in directory.snapshot().router_endpoints if one.startswith("tcp:"))
    until = time.monotonic() + SYNC_S_MAX
    with instance(label="-replica", replica_of=address, **options) as name:
        while not (link := relay_call(name, "replicas", timeout=SYNC_S_MAX)["links"][0])["caught_up"]:
            if time.monotonic() > until:
                raise Unavailable(f"the benchmark's replica did not catch up: {link['last_error']}")
            time.sleep(0.05)
        yield name


def _end(process: subprocess.Popen[str]) -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(STOP_S_MAX)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        raise ShmcacheError(f"the benchmark's server (pid {process.pid}) did not stop and was killed") from None
    finally:
        if process.stdout is not None:
            process.stdout.close()
