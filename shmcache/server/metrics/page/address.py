"""The page's port and token, in a file of the runtime folder that only the instance's user may read."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ....protocol.files import replacing
from ....protocol.shm.directory import DirectorySnapshot

HOST: Final = "127.0.0.1"


class Address(NamedTuple):
    port: int
    token: str

    @property
    def url(self) -> str:
        """Browsers do not send what follows `#`."""
        return f"http://{HOST}:{self.port}/#{self.token}"


class AddressFile:
    """Valid for one run of the instance: an open page outlives the metrics process, and no token outlives the supervisor."""

    def __init__(self, folder: Path, snapshot: DirectorySnapshot) -> None:
        self.path = folder / f"{snapshot.instance}.page"
        self._run = [snapshot.supervisor_pid, snapshot.supervisor_started_ms]

    def read(self) -> Address | None:
        """None if this run has written none. Raises OSError."""
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            found = json.loads(self.path.read_bytes())
            if found["run"] == self._run:
                return Address(found["port"], found["token"])
        return None

    def write(self, address: Address) -> None:
        """Raises OSError."""
        with replacing(self.path) as file:
            file.write(json.dumps(address._asdict() | {"run": self._run}).encode())
