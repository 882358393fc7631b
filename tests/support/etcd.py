"""Real etcd processes for tests."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from shmcache.cluster.etcd import Etcd
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import ShmcacheError
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.signals import suspend

_GO_SETTINGS = {"GOMAXPROCS": "1", "GOGC": "400"}
"""They save a quarter of etcd's CPU time."""


class EtcdCluster:
    """`hosts`: an address and a command prefix (to enter a network namespace) for each member."""

    def __init__(
        self, folder: Path, hosts: Sequence[tuple[str, Sequence[str]]], scheme: str, words: Sequence[str]
    ):
        self.folder, self._prefixes, self._words = folder, [prefix for _, prefix in hosts], words
        self.urls = [f"{scheme}://{host}:{free_port()}" for host, _ in hosts]
        self._peer_urls = [f"http://{host}:{free_port()}" for host, _ in hosts]
        self.processes: list[subprocess.Popen | None] = [None] * len(hosts)

    @property
    def option(self) -> str:
        return ",".join(self.urls)

    def start(self, *members: int) -> None:
        """All of them by default. A member keeps its data."""
        peers = ",".join(f"e{number}={url}" for number, url in enumerate(self._peer_urls))
        for number in members or range(len(self.urls)):
            options = {
                "name": f"e{number}",
                "data-dir": self.folder / f"e{number}",
                "listen-client-urls": self.urls[number],
                "advertise-client-urls": self.urls[number],
                "listen-peer-urls": self._peer_urls[number],
                "initial-advertise-peer-urls": self._peer_urls[number],
                "initial-cluster": peers,
                "heartbeat-interval": 50,
                "election-timeout": 500,
                "bcrypt-cost": 4,
            }
            words = [f"--{name}={value}" for name, value in options.items()]
            with open(self.folder / f"e{number}.log", "ab") as log:
                command = [*self._prefixes[number], "etcd", *words, *self._words]
                self.processes[number] = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=os.environ | _GO_SETTINGS
                )

    def wait_ready(self, **settings: str) -> None:
        def answers() -> bool:
            with contextlib.suppress(ShmcacheError):
                return client.read(1.0) is not None
            return False

        with contextlib.closing(self.client("/", **settings)) as client:
            wait_until(answers, 60, "etcd answers")

    def client(self, prefix: str, **settings: str) -> Etcd:
        return Etcd(EtcdSettings(urls=tuple(self.urls), **settings), prefix)

    def signal(self, number: signal.Signals, *members: int) -> None:
        for member in members or range(len(self.urls)):
            if (process := self.processes[member]) is not None:
                if number == signal.SIGSTOP:
                    suspend(process.pid)
                else:
                    process.send_signal(number)

    def kill(self, *members: int) -> None:
        for member in members or range(len(self.urls)):
            if (process := self.processes[member]) is not None:
                process.kill()
                process.wait()
                self.processes[member] = None


@contextlib.contextmanager
def etcd_cluster(
    members: int = 1,
    *,
    hosts: Sequence[tuple[str, Sequence[str]]] = (),
    scheme: str = "http",
    words: Sequence[str] = (),
) -> Iterator[EtcdCluster]:
    """Started; `wait_ready` waits for a leader."""
    program_or_skip("etcd")
    with tempfile.TemporaryDirectory(prefix="shmc-etcd-") as folder:
        cluster = EtcdCluster(Path(folder), hosts or [("127.0.0.1", ())] * members, scheme, words)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.kill()
