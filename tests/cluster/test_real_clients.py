"""The Redis clients that Debian and PyPI have, in each of their modes, through failovers.

Each program in `real_clients/` makes one client. For each line of input it increments that key, and prints
the result or the error.
"""

import contextlib
import hashlib
import os
import select
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.redis_port import RESP, Raw, fail_over, port_of, settle
from tests.support.instance import running_instance
from tests.support.programs import program_or_skip
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.sharded import sharded_cluster

pytestmark = pytest.mark.long("It installs and starts the clients of six languages.")

PROGRAMS = Path(__file__).with_name("real_clients")
FROM_PYPI = "redis==8.2.1", "valkey==6.2.0", "coredis==6.9.0", "valkey-glide-sync==2.6.0"
ALL = "plain", "sentinel", "cluster"


@pytest.fixture(scope="module")
def programs(pytestconfig, tmp_path_factory):
    """By client: its command, and its modes."""
    packages = pytestconfig.cache.mkdir(f"clients-{hashlib.sha1(repr(FROM_PYPI).encode()).hexdigest()[:8]}")
    if not any(packages.iterdir()):
        subprocess.run(
            [sys.executable, "-m", "pip", "install", "-q", "--target", packages, *FROM_PYPI], check=True
        )
    redigo = tmp_path_factory.mktemp("go") / "counter"
    build = [program_or_skip("go"), "build", "-o", redigo, PROGRAMS / "counter.go"]
    subprocess.run(build, env=os.environ | {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode"}, check=True)
    python = "env", f"PYTHONPATH={packages}", sys.executable, PROGRAMS / "counter.py"
    node = "env", "NODE_PATH=/usr/share/nodejs", program_or_skip("node"), PROGRAMS / "counter.js"
    php, perl = (program_or_skip("php"), PROGRAMS / "counter.php"), ("perl", PROGRAMS / "counter.pl")
    return {
        "redis-py": ([*python, "redis"], ALL),
        "valkey-py": ([*python, "valkey"], ALL),
        "coredis": ([*python, "coredis"], ALL),
        "GLIDE": ([*python, "glide"], ("plain", "cluster")),
        "node-redis": (node, ("plain", "cluster")),
        "phpredis": ([*php, "phpredis"], ("plain", "cluster")),
        "Predis": ([*php, "predis"], ALL),
        "redis-rb": ([program_or_skip("ruby"), PROGRAMS / "counter.rb"], ALL),
        "Perl-Redis": ([*perl, "Redis"], ("plain", "sentinel")),
        "Redis-Fast": ([*perl, "Redis::Fast"], ("plain", "sentinel")),
        "redigo": ([redigo], ("plain", "cluster")),
    }


class Clients(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.running = {}

    def start(self, programs, mode, ports, label=""):
        for name, (command, modes) in programs.items():
            if mode in modes:
                words = [*command, mode, *map(str, ports)]
                process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
                self.running[name + label] = self.enter_context(process)
                self.callback(process.kill)

    def _write(self, name, key, port):
        """The errors before the first success, whose result must be the primary's value."""
        process, errors, until = self.running[name], [], time.monotonic() + SETTLE_S
        while process.poll() is None and time.monotonic() < until:
            process.stdin.write(f"{key}\n".encode())
            if not select.select([process.stdout], [], [], SETTLE_S)[0]:
                break
            if (line := process.stdout.readline().strip()).isdigit():
                with Raw(port) as raw:
                    assert raw.ask(f"GET {key}") == line, name
                return errors
            errors.append(line.decode())
            time.sleep(0.2)
        return [*errors[-1:], None]

    def stuck(self, tag, primary):
        """The names of the clients that cannot write a key with this hash tag."""
        with ThreadPoolExecutor(len(self.running)) as pool:
            found = pool.map(
                lambda name: self._write(name, f"{{{tag}}}{name}", primary.resp_port), self.running
            )
            errors = {name: some for name, some in zip(self.running, found, strict=True) if some}
        for name, some in errors.items():
            print(tag, name, Counter(some))
        return {name for name, some in errors.items() if some[-1] is None}


def test_plain_clients(programs):
    with running_instance(workers=2, **RESP) as instance, Clients() as clients:
        clients.start(programs, "plain", [instance.resp_port])
        assert not clients.stuck("key", instance)


def test_sentinel_clients_follow_a_planned_failover_and_a_killed_primary(etcd, programs):
    options = RESP | {"resp_sentinel": "127.0.0.1:0", "failover_after": "10s"}
    with replica_set(etcd, (1, 1), **options) as nodes, Clients() as clients:
        primary, _ = settle(nodes)
        for kind in ("RESP", "Sentinel"):
            clients.start(programs, "sentinel", [port_of(node, kind) for node in nodes.running()], f"@{kind}")
        assert not clients.stuck("first", primary)
        primary, standby = fail_over(nodes)
        assert not clients.stuck("planned", primary)
        nodes.kill_host(primary)
        assert not clients.stuck("killed", standby)


def test_cluster_clients_follow_a_planned_failover_and_a_killed_primary(etcd, programs):
    options = RESP | {"resp_cluster": True, "failover_after": "10s"}
    with sharded_cluster(etcd, ((1, 1), (1,)), **options) as cluster, Clients() as clients:
        nodes, other, tag = cluster.sets["s0"], cluster.sets["s1"].primary(), cluster.key_in("s0")
        clients.start(programs, "cluster", [node.resp_port for node in (other, *nodes.running())])
        assert not clients.stuck(cluster.key_in("s1"), other)
        assert not clients.stuck(tag, nodes.primary())
        primary, standby = fail_over(nodes)
        assert not clients.stuck(tag, primary)
        # node-redis 4 reads the slots again only after a redirect, which a dead node does not send.
        del clients.running["node-redis"]
        nodes.kill_host(primary)
        assert not clients.stuck(tag, standby)
