"""Warm restarts: from the start of the process to the first answer, whatever the size of what lies in /dev/shm."""

import signal
import tempfile
from contextlib import closing
from pathlib import Path

from ..common.durable_servers import OurServer
from ..common.results import Row

TARGET_S = 1.0


def run(keys: int) -> list[Row]:
    """`keys` keys of 16 bytes with values of 64 in an instance of one worker; a GET and a SET are the first answers."""
    with tempfile.TemporaryDirectory() as folder, OurServer(Path(folder) / "data", keys, aof="off") as server:
        with closing(server.generator(keys)) as generator:
            generator.fill()
        size = f"{server.region_bytes() / 1e9:.1f} GB of shared memory"
        rows = []
        for number, text in ((signal.SIGTERM, "after a stop"), (signal.SIGKILL, "after kill -9 of all processes")):
            server.end(number)
            rows.append(Row(f"warm restart {text}", round(server.start(), 3), "s", f"<= {TARGET_S:g}", note=size))
        return rows
