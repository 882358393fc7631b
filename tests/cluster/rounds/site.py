"""The machines of a layout, with etcd, DNS and the application's host. It runs in a sandbox."""

import contextlib
import io
import json
import os
import shutil
import subprocess
import sys

import redis
import typer
from redis.backoff import NoBackoff
from redis.retry import Retry

import shmcache
from shmcache.cli.cluster.access import Access
from shmcache.cli.cluster.command import status
from shmcache.cli.cluster.survey import take_survey
from tests.cluster.rounds.machine import CLIENT_PORT, REDIS_PORT, Machine
from tests.cluster.rounds.sandbox import bind
from tests.support import netns
from tests.support.dns import NameServer
from tests.support.etcd import etcd_cluster
from tests.support.etcd_admin import PASSWORD, USER, EtcdAdmin
from tests.support.hosts import hosts
from tests.support.tiers import scaled

FAILOVER_S = scaled(3.0, 1.5)
"""At the default of 1.5 s, a busy machine causes failovers that the oracles do not know of."""
SLACK_S = float(os.environ.get("CLUSTER_SLACK_S", 20))
"""Added to each documented time, for busy machines. The sum stays below the heartbeat timeout of 60 s."""
_CLUSTER = "rounds"
_ANSWER_S = 1.0


class Site:
    """The calling thread stays on the application's host. Nothing is closed: the sandbox ends it all."""

    def __init__(self, layout, *, shifts_clocks):
        self.layout, self._stack = layout, contextlib.ExitStack()
        self.wires = self._stack.enter_context(hosts(len(layout.nodes) + 2))
        *node_hosts, self.etcd_host, self.own_host = self.wires
        member = self.etcd_host.address, netns.command_prefix(self.etcd_host.namespace)
        self.etcd = self._stack.enter_context(etcd_cluster(hosts=[member]))
        placed = list(zip(layout.nodes, node_hosts, strict=True))
        bind(self._file("resolv.conf", f"nameserver {self.own_host.address}\n"), "/etc/resolv.conf")
        os.environ["SHMCACHE_CURVE"] = "off"
        self._access = {
            "cluster": _CLUSTER,
            "etcd": self.etcd.option,
            "etcd_user": USER,
            "etcd_password_file": self._file("password", PASSWORD),
            "etcd_plaintext": True,
        }
        self.machines = {
            one.name: Machine(one, at, self._options(one), self._stack, shifts_clock=shifts_clocks)
            for one, at in placed
        }
        self._stack.enter_context(self.own_host.inside())
        self.dns = NameServer(self.own_host.address, {f"{one.name}.test": at.address for one, at in placed})
        self._admit()

    def _file(self, name, text):
        path = self.etcd.folder / name
        path.write_text(text)
        path.chmod(0o600)
        return str(path)

    def _options(self, node):
        layout = self.layout
        options = {"ack": layout.ack, "policy": layout.policy, "failover_after": f"{FAILOVER_S}s"}
        options |= {"curve": "off", "resp_protected": False, "ephemeral": False, "log_level": "info"}
        if len(layout.sets) > 1:
            options |= {"initial_sets": ",".join(layout.sets), "resp_cluster": True}
        return self._access | options | ({"advertise": f"{node.name}.test"} if layout.has_names else {})

    def _admit(self):
        self.etcd.wait_ready()
        self.etcd_admin = EtcdAdmin(self.etcd.option)

    def restart_etcd(self):
        self.etcd.start()
        self.etcd.wait_ready(user=USER, password_file=self._access["etcd_password_file"])

    def replace_etcd(self):
        self.etcd.kill()
        shutil.rmtree(self.etcd.folder / "e0")
        self.etcd.start()
        self._admit()

    def members(self, name):
        return [self.machines[node.name] for node in self.layout.members(name)]

    @property
    def url(self):
        addresses = ",".join(f"{one.host.address}:{CLIENT_PORT}" for one in self.machines.values())
        return f"tcp://{addresses}?curve=off"

    def connect(self, timeout_s):
        return shmcache.connect(self.url, timeout=timeout_s)

    def redis(self, machine, timeout_s=_ANSWER_S):
        timeouts = {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s}
        return redis.Redis(machine.host.address, REDIS_PORT, retry=Retry(NoBackoff(), 0), **timeouts)

    def survey(self, timeout_s=_ANSWER_S):
        """Raises ShmcacheError."""
        with contextlib.closing(Access(None, self._access, timeout_s)) as access:
            return take_survey(access)

    def status(self):
        """What `cluster status --json` prints on the application's host. Raises ShmcacheError."""
        with (
            contextlib.closing(Access(None, self._access, _ANSWER_S)) as access,
            contextlib.redirect_stdout(io.StringIO()) as output,
            contextlib.suppress(typer.Exit),
        ):
            # In this process, because the oracles ask several times a second.
            status.__wrapped__(access, as_json=True)
        return json.loads(output.getvalue())

    def command(self, *words):
        """Starts a `shmcache cluster` command."""
        options = [
            f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}")
            for name, value in self._access.items()
        ]
        command = [sys.executable, "-P", "-m", "shmcache.cli", "cluster", *words, *options, "--timeout=10"]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
