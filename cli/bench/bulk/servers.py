"""shmcache, Redis and Valkey behind one interface. Each object is one start of a server."""

import contextlib
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self

import psutil

import shmcache
from shmcache.persistence import segments, snapshots

from ...common.connection import ControlChannel, call_process, process_endpoint
from ..common.dataset import Dataset, WrongData
from ..common.durable_servers import RedisServer
from ..common.launcher import HOST, OPERATION_S_MAX, free_port
from ..common.temporary import Instance, snapshot_of, tcp_endpoint


class Ours(Instance):
    """It has default options, and leaves nothing in shared memory."""

    START_S_MAX = OPERATION_S_MAX

    def __init__(
        self, folder: Path, data: Dataset, *, aof: bool = False, saves: bool = True, **options: Any
    ) -> None:
        self.folder, self._data, self._options = folder, data, options
        address = f"tcp://{HOST}:0"
        own = {
            "memory": data.memory_limit,
            "listen": address,
            "relay_listen": address,
            "log_level": "warning",
        }
        own |= {"data_dir": folder, "aof": "everysec" if aof else "off"} if saves else {}
        own |= {"auto_aof_rewrite_percentage": 0} if aof else {}
        super().__init__(own | options, f"-{folder.name}", kill=True, own_session=True)
        self.client: Any = shmcache.Client(f"shm://{self.name}", timeout=60)

    def __enter__(self) -> Self:
        # Not below the data, whose path can be too long for a socket.
        self._sockets = tempfile.TemporaryDirectory()
        self.command += (f"--runtime-dir={self._sockets.name}",)
        return super().__enter__()

    def __exit__(self, *_: object) -> None:
        with self._sockets:
            try:
                self.client.close()
                super().__exit__()
                self.purge()
            finally:
                # An interrupt of the first attempt would leave gigabytes in shared memory.
                self.end()
                self.purge()

    @property
    def workers(self) -> int:
        return len(snapshot_of(self.name).shards)

    def _keeper(self, call: str, **arguments: Any) -> Any:
        return call_process(self.name, "keeper", call, arguments, OPERATION_S_MAX)

    def write_aof(self) -> None:
        port = free_port()
        with Ours(self.folder, self._data, aof=True, resp=port, **self._options) as server:
            self._data.fill(port)
            server.end(signal.SIGTERM)
        for number in snapshots.snapshot_numbers(self.folder):
            if snapshots.read_manifest(self.folder, number).keys:
                raise WrongData("the AOF is no pure log: the server took a snapshot while it was filled")

    def drop_aof(self) -> None:
        self._keeper("aof", policy="off")
        for path in (self.folder / segments.FOLDER).iterdir():
            path.unlink()

    def save(self) -> None:
        self._keeper("save")

    def snapshot_bytes(self) -> int:
        return int(self._keeper("status")["last_snapshot"]["bytes"])

    def new_replica(self, folder: Path) -> "Ours":
        """Like the peers', it keeps nothing on disk."""
        return Ours(folder, self._data, saves=False, **self._options)

    @contextlib.contextmanager
    def following(self, primary: "Ours") -> Iterator[Callable[[], bool]]:
        """Start a full sync. Gives a function that says whether it has ended."""
        relay = process_endpoint(self.name, "relay")
        with ControlChannel(60) as channel:
            channel.call(relay, "replicate", {"primary": tcp_endpoint(primary.name)})
            yield lambda: any(link["caught_up"] for link in channel.call(relay, "replicas")["links"])

    def memory_bytes(self) -> int:
        return int(self.client.info()["used_memory"])


class Peer(RedisServer):
    """Redis or Valkey."""

    START_S_MAX = OPERATION_S_MAX

    def __init__(self, name: str, folder: Path, data: Dataset, *, aof: bool = False) -> None:
        self._name, self.folder, self._data = name, folder, data
        # A rewrite would start right after the replay, and count as a part of it.
        options = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0") if aof else ()
        super().__init__(folder, *options, name=name, host=HOST, kill=True, own_session=True)

    def write_aof(self) -> None:
        """Write the file that the server would write for these commands, which saves filling it."""
        folder, name = self.folder / "appendonlydir", "appendonly.aof.1.incr.aof"
        folder.mkdir()
        (folder / "appendonly.aof.manifest").write_text(f"file {name} seq 1 type i\n")
        with (folder / name).open("wb") as file:
            file.writelines(rows.data for rows in self._data.commands())

    def drop_aof(self) -> None:
        self.client.config_set("appendonly", "no")
        shutil.rmtree(self.folder / "appendonlydir")

    def snapshot_bytes(self) -> int:
        return (self.folder / "dump.rdb").stat().st_size

    def new_replica(self, folder: Path) -> "Peer":
        return Peer(self._name, folder, self._data)

    @contextlib.contextmanager
    def following(self, primary: "Peer") -> Iterator[Callable[[], bool]]:
        """Start a full sync. Gives a function that says whether it has ended."""
        self.client.replicaof(HOST, primary.port)
        # The primary has the CPU time of its child once it has collected it.
        yield (
            lambda: (
                self.client.info("replication")["master_link_status"] == "up"
                and not primary.client.info("persistence")["rdb_bgsave_in_progress"]
            )
        )

    def memory_bytes(self) -> int:
        return int(psutil.Process(self.pid).memory_info().rss)
