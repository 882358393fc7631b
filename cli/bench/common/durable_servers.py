"""Two servers that keep data on disk: an instance with one worker, and Redis. Ready means the first reply."""

import re
import time
from pathlib import Path
from typing import Any, Final

import shmcache
from shmcache.errors import ShmcacheError, Unavailable
from shmcache.server.supervisor import regions

from ...common.connection import call_process
from .generator import OurGenerator, RedisGenerator
from .launcher import Process, wait_for
from .peers import Redis
from .region import VALUE, key_of, memory_for
from .temporary import Instance, snapshot_of

SAVE_S_MAX: Final = 900.0
_REPLY_S_MAX: Final = 60


class OurServer(Instance):
    """Its data in shared memory are removed at the end."""

    def __init__(self, folder: Path, keys: int, label: str = "", **options: Any) -> None:
        defaults = {
            "workers": 1, "memory": max(memory_for(keys), 128 << 20), "listen": "tcp://127.0.0.1:0",
            "log_size": "64MB", "log_level": "warning", "data_dir": folder, "runtime_dir": folder.parent,
        }  # fmt: skip
        super().__init__(defaults | options, label)
        self.client = shmcache.Client(f"shm://{self.name}", timeout=_REPLY_S_MAX)

    def is_ready(self) -> bool:
        try:
            self.client.get(key_of(0))
            # Only a worker answers this.
            self.client.set(key_of(0), VALUE)
        except ShmcacheError:
            return False
        return True

    def start(self) -> float:
        seconds = super().start()
        wait_for("all workers", lambda: snapshot_of(self.name).state == "serving", 0.005, self.START_S_MAX)
        return seconds

    @property
    def endpoint(self) -> str:
        """Where its worker accepts shared-memory channels."""
        return snapshot_of(self.name).shards[0].endpoints[-1]

    def generator(self, keys: int) -> OurGenerator:
        return OurGenerator(self.endpoint, keys)

    def keeper(self, call: str) -> Any:
        return call_process(self.name, "keeper", call, timeout=SAVE_S_MAX)

    def save(self) -> None:
        self.keeper("save")

    def own_bytes(self) -> int:
        """The keeper's private memory, and the regions."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        keeper = next(
            (pid for pid in children if b": keeper" in Path(f"/proc/{pid}/cmdline").read_bytes()), None
        )
        found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{keeper}/status").read_text()) if keeper else None
        return (int(found[1]) << 10 if found else 0) + self.region_bytes()

    def region_bytes(self) -> int:
        return sum(item.allocated_bytes for item in regions.list_objects(self.name))

    def __exit__(self, *_: object) -> None:
        self.client.close()
        try:
            super().__exit__()
        finally:
            self.purge()


class RedisServer(Redis):
    """It may take long to load its data, and a failure to do so is an error."""

    START_S_MAX, START_ERROR = Process.START_S_MAX, Unavailable

    def __init__(self, folder: Path, *options: str, **more: Any) -> None:
        super().__init__(str(folder), *options, timeout_s=_REPLY_S_MAX, **more)

    def is_ready(self) -> bool:
        from redis import RedisError

        try:
            self.client.get(key_of(0))
        except RedisError:
            return False
        return True

    def generator(self, keys: int) -> RedisGenerator:
        return RedisGenerator(self.path, keys)

    def save(self) -> None:
        """BGSAVE, to its end."""
        self.client.bgsave()
        while self.client.info("persistence")["rdb_bgsave_in_progress"]:
            time.sleep(0.01)

    def copied_bytes(self) -> int:
        """What the last BGSAVE had copied because of writes."""
        return int(self.client.info("persistence")["rdb_last_cow_size"])
