"""Runs etcd and a cluster on loopback until Ctrl-C, then removes them. `scripts/cluster` starts it."""

import argparse
import contextlib
import os
import platform
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from shmcache.cli.cluster.probes import check_ready
from shmcache.cluster.etcd import Etcd
from shmcache.cluster.settings import EtcdSettings
from shmcache.config.cluster_options import check_name
from shmcache.errors import ConfigError, ShmcacheError, StartFailed
from shmcache.limits import LOCAL_CLUSTER_SETS_MAX
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.shm.names import check_instance_name
from shmcache.protocol.wire.membership import name_of
from shmcache.server.common.role import die_with_parent
from shmcache.server.supervisor import regions

HOST: Final = "127.0.0.1"
POLL_S: Final = 0.05
START_S_MAX: Final = 120.0
REMOVE_S_MAX: Final = 30.0
FIXED_OPTIONS: Final = (
    "--cluster",
    "--replica-set",
    "--node-name",
    "--etcd",
    "--listen",
    "--resp",
    "--initial-sets",
)

say = partial(print, flush=True)


class Interrupted(Exception):
    """A signal has ended the run."""


def nodes_of(sets: int) -> dict[str, str]:
    """Each node's set: a, b and c of s0, or with several sets s0a, s0b..."""
    names = (f"s{number}" for number in range(sets))
    return {f"{name if sets > 1 else ''}{letter}": name for name in names for letter in "abc"}


def port_count(nodes: dict[str, str]) -> int:
    """A native and a Redis port for each node, and two for etcd."""
    return 2 * len(nodes) + 2


class LocalCluster:
    def __init__(
        self, name: str, nodes: dict[str, str], founders: int, port: int, options: list[str], directory: Path
    ) -> None:
        self.name, self.directory, self._options = name, directory, options
        self._nodes, self._sets = nodes, list(dict.fromkeys(nodes.values()))
        self._founders, self._spares = self._sets[:founders], self._sets[founders:]
        self._is_sharded = len(self._sets) > 1
        self._ports = {node: port + number for number, node in enumerate(nodes)}
        self._redis_ports = {node: port + len(nodes) for node, port in self._ports.items()}
        end = port + port_count(nodes)
        self._etcd_url, self._peer_url = (f"http://{HOST}:{end - back}" for back in (2, 1))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._signals: list[int] = []
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
            signal.signal(number, lambda received, _: self._signals.append(received))

    def _instance(self, node: str) -> str:
        return f"{self.name}-{node}"

    def _run(self, name: str, command: list[str], **variables: str) -> None:
        inherited = {
            key: text for key, text in os.environ.items() if not key.startswith(("ETCD_", "SHMCACHE_"))
        }
        with open(self.directory / f"{name}.log", "ab") as log:
            self._processes[name] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=inherited | variables,
                # Ctrl-C reaches only this script, which ends them in order.
                start_new_session=True,
                preexec_fn=partial(die_with_parent, os.getpid()),
            )

    def _start_etcd(self) -> None:
        options = {
            "data-dir": self.directory / "etcd",
            "listen-client-urls": self._etcd_url,
            "advertise-client-urls": self._etcd_url,
            "listen-peer-urls": self._peer_url,
            "initial-advertise-peer-urls": self._peer_url,
            "initial-cluster": f"default={self._peer_url}",
        }
        # etcd 3.4 starts on ARM only with this variable.
        variables = {"ETCD_UNSUPPORTED_ARCH": "arm64"} if platform.machine() == "aarch64" else {}
        self._run("etcd", ["etcd", *(f"--{name}={value}" for name, value in options.items())], **variables)

    def _etcd_answers(self) -> bool:
        etcd = Etcd(EtcdSettings(urls=(self._etcd_url,)), "/")
        with contextlib.closing(etcd), contextlib.suppress(ShmcacheError):
            return etcd.read(1.0) is not None
        return False

    def _start_node(self, node: str) -> None:
        options = {
            "name": self._instance(node),
            "cluster": self.name,
            "replica-set": self._nodes[node],
            "node-name": node,
            "etcd": self._etcd_url,
            "listen": f"tcp://{HOST}:{self._ports[node]}",
            "resp": f"{HOST}:{self._redis_ports[node]}",
            "runtime-dir": self.directory / "run",
        }
        words = [f"--{name}={value}" for name, value in options.items()]
        if self._is_sharded:
            words += [f"--initial-sets={','.join(self._founders)}", "--resp-cluster"]
        command = [sys.executable, "-P", "-m", "shmcache.cli", "serve", *words, *self._options]
        # As variables, so that options override them.
        defaults = {"SHMCACHE_MEMORY": "32MB", "SHMCACHE_WORKERS": "1", "SHMCACHE_LOG_FORMAT": "console"}
        self._run(node, command, XDG_STATE_HOME=str(self.directory), **defaults)

    def _roles(self, set_name: str) -> tuple[str, str] | None:
        """The set's running node that has a lease, and its standby."""
        for node in (node for node in self._nodes_of([set_name]) if self._processes[node].poll() is None):
            with (
                contextlib.suppress(ShmcacheError),
                contextlib.closing(ClusterRegion.open(self._instance(node))) as region,
            ):
                if region.lease_left_us() > 0:
                    return node, name_of(region.memory().state.standby)
        return None

    def _nodes_of(self, sets: list[str]) -> list[str]:
        return [node for node, name in self._nodes.items() if name in sets]

    def _is_complete(self, sets: list[str]) -> bool:
        if not all(roles and roles[1] for roles in map(self._roles, sets)):
            return False
        try:
            for node in self._nodes_of(sets):
                with contextlib.closing(ClusterRegion.open(self._instance(node))) as region:
                    if not all(state.version for state in region.memory().states().values()):
                        return False
                check_ready(self._instance(node), 1.0)
                socket.create_connection((HOST, self._redis_ports[node]), 1.0).close()
        except ShmcacheError, OSError:
            return False
        return True

    def _pause(self) -> None:
        time.sleep(POLL_S)
        if set(self._signals) - {signal.SIGUSR1}:
            raise Interrupted

    def _last_words(self, name: str) -> str:
        return "\n".join((self.directory / f"{name}.log").read_text(errors="replace").splitlines()[-5:])

    def _await(self, condition: Callable[[], bool], what: str) -> None:
        until = time.monotonic() + START_S_MAX
        while not condition():
            for name, process in self._processes.items():
                if process.poll() is not None:
                    raise StartFailed(f"{_title(name)} did not start:\n{self._last_words(name)}")
            if time.monotonic() > until:
                raise StartFailed(f"{what} did not start within {START_S_MAX:g} s")
            self._pause()

    def start(self) -> None:
        self._start_etcd()
        self._await(self._etcd_answers, "etcd")
        # A spare set cannot create the cluster.
        for sets in (self._founders, self._spares):
            for node in self._nodes_of(sets):
                self._start_node(node)
            self._await(partial(self._is_complete, sets), "the nodes")

    def instructions(self) -> str:
        command = os.path.relpath(Path(sys.executable).with_name("shmcache"))
        native = ",".join(f"{HOST}:{self._ports[node]}" for node in self._nodes_of(self._founders))
        sentinels = ", ".join(f'("{HOST}", {port})' for port in self._redis_ports.values())
        local, *others = (f"shm://{self._instance(node)}" for node in self._nodes)
        reach = f"--cluster {self.name} --etcd {self._etcd_url}"
        redis, failover = f'redis.Sentinel([{sentinels}]).master_for("s0")', "failover"
        if self._is_sharded:
            redis = f'redis.RedisCluster("{HOST}", {min(self._redis_ports.values())})'
            others, failover = ["any other node"], "failover s0"
        resizing = "".join(
            f"  {label:<15}{command} cluster {verb} {name} {reach}\n"
            for name in self._spares[:1]
            for label, verb in (("grow", "add-set"), ("shrink", "drain"))
        )
        return f"""\
Cluster {self.name} is ready: nodes {", ".join(self._nodes)} and etcd. Logs are in {self.directory}.

  any host       shmcache.connect("tcp://{native}")
  shared memory  shmcache.connect("{local}"), or {" or ".join(others)}
  Redis clients  {redis}
  status         {command} cluster status {reach}
  planned change {command} cluster {failover} {reach}
{resizing}
Ctrl-C removes everything.
"""

    def watch(self) -> None:
        """Report deaths and new primaries, and restart what has died at SIGUSR1."""
        primaries, dead = dict[str, str](), set[str]()
        while True:
            for name, process in self._processes.items():
                if process.poll() is not None and name not in dead:
                    dead.add(name)
                    say(f"{_title(name)} has ended. To bring it back: kill -USR1 {os.getpid()}")
            for name in self._sets:
                if (roles := self._roles(name)) is not None and roles[0] != primaries.get(name):
                    node = primaries[name] = roles[0]
                    role = f"the primary of {name}" if self._is_sharded else "the primary"
                    say(f"node {node} is {role}. To kill it: kill -9 {self._processes[node].pid}")
            if signal.SIGUSR1 in self._signals:
                self._signals.remove(signal.SIGUSR1)
                for name in sorted(dead):
                    self._revive(name)
                primaries = {name: node for name, node in primaries.items() if node not in dead}
                dead.clear()
            self._pause()

    def _revive(self, name: str) -> None:
        if name == "etcd":
            self._start_etcd()
        else:
            self._start_node(name)
        say(f"{_title(name)} is starting again")

    def remove(self) -> None:
        """A graceful stop would only hand the primary's role from node to node."""
        for process in self._processes.values():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        until = time.monotonic() + REMOVE_S_MAX
        for instance in (self._instance(node) for node in self._nodes if node in self._processes):
            while any(item.in_use for item in regions.list_objects(instance)) and time.monotonic() < until:
                time.sleep(POLL_S)
            regions.purge(instance)


def _title(name: str) -> str:
    return name if name == "etcd" else f"node {name}"


def check(name: str, nodes: dict[str, str], port: int, options: list[str]) -> None:
    """Raises ConfigError. Existing instances are never reused, because the end would remove them."""
    if fixed := [word for word in options if word.partition("=")[0] in FIXED_OPTIONS]:
        raise ConfigError(f"this script sets {fixed[0].partition('=')[0]}; see --help")
    if not 0 < port <= 65536 - port_count(nodes):
        raise ConfigError(f"--port must be between 1 and {65536 - port_count(nodes)}")
    for instance in (check_instance_name(f"{name}-{node}") for node in nodes):
        objects = regions.list_objects(instance)
        if any(item.in_use for item in objects):
            raise ConfigError(f"the instance {instance} is running: give another --name and --port")
        if objects:
            advice = f"give another --name, or remove it with `shmcache stop {instance} --purge`"
            raise ConfigError(f"the instance {instance} exists: {advice}")
    for number in range(port, port + port_count(nodes)):
        try:
            socket.create_server((HOST, number)).close()
        except OSError as error:
            raise ConfigError(
                f"port {number}: {os.strerror(error.errno or 0)}; give another --port"
            ) from None


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/cluster",
        description="Run etcd and three nodes per set on this machine until Ctrl-C, then remove them.",
        epilog="Other options go to each `shmcache serve`, such as --memory 1GB (default: 32MB).",
        allow_abbrev=False,
    )
    parser.add_argument(
        "--port", type=int, default=7400, help="the first port: 6 per set, and 2 for etcd (default: 7400)"
    )
    counts = range(1, LOCAL_CLUSTER_SETS_MAX + 1)
    parser.add_argument("--sets", type=int, choices=counts, default=1, help="replica sets (default: 1)")
    parser.add_argument(
        "--spare-sets",
        type=int,
        choices=range(LOCAL_CLUSTER_SETS_MAX),
        default=0,
        help="further sets that run without slots, for `shmcache cluster add-set` (default: 0)",
    )
    parser.add_argument("--name", type=check_name, default="demo", help="of the cluster (default: demo)")
    given, options = parser.parse_known_args()
    if given.sets + given.spare_sets > LOCAL_CLUSTER_SETS_MAX:
        parser.error(f"--sets and --spare-sets allow {LOCAL_CLUSTER_SETS_MAX} sets in all")
    nodes = nodes_of(given.sets + given.spare_sets)
    try:
        check(given.name, nodes, given.port, options)
        with tempfile.TemporaryDirectory(prefix="shmcache-cluster-") as directory:
            cluster = LocalCluster(given.name, nodes, given.sets, given.port, options, Path(directory))
            try:
                cluster.start()
                say(cluster.instructions())
                cluster.watch()
            finally:
                cluster.remove()
    except ShmcacheError as error:
        print(f"cluster: {error}", file=sys.stderr)
        return 1
    except Interrupted:
        pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
