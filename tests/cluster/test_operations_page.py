"""The steps of "Three hosts" in docs/operations/cluster.md work. Only addresses and paths change."""

import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.cluster.pods import MOUNTS
from tests.support import netns
from tests.support.firewall import map_ports
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.markdown import code_in, shell_lines
from tests.support.words import environment

PAGE = Path(__file__).resolve().parents[2] / "docs/operations/cluster.md"
START_S = 180


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_three_hosts(tmp_path):
    variables = environment(
        PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        XDG_STATE_HOME="/var/lib",
        XDG_RUNTIME_DIR="",
    )
    lines = [line.replace("/etc/shmcache", str(tmp_path)) for line in shell_lines(PAGE)]
    *keys, etcd, serve, status, failover = (line.replace("10.0.0.", "10.77.0.") for line in lines[:7])
    assert serve.count(" --") <= 7
    application = tmp_path / "application"
    application.mkdir()
    for line in keys:
        subprocess.run(shlex.split(line), env=variables, cwd=application, check=True)
    shutil.copy(tmp_path / "keys/node.pub", application)
    assert not (tmp_path / "keys/app.key").exists()
    with hosts(3) as machines:
        prefixes = []
        for host in machines:
            # The firewall that the page describes.
            map_ports(host.namespace, host.address, {port: port for port in (2379, 2380, *range(7400, 7406))})
            private = [
                "unshare",
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-ec",
                MOUNTS,
                "sh",
                "/etc/hosts",
            ]
            sandbox = host.run(*private, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert sandbox.stdout.readline() == b"mounted\n"
            prefixes.append(["nsenter", f"--target={sandbox.pid}", "--net", "--mount", "--"])

        def start(host, line, end):
            """The words before `end` get the host's own name and address."""
            own, _, rest = line.partition(end)
            own = own.replace("10.77.0.1", host.address).replace("name a", f"name {'abc'[host.number]}")
            host.run(*prefixes[host.number], *shlex.split(own + end + rest), env=variables)

        def succeeds(*words, prefix=prefixes[2]):
            return subprocess.run([*prefix, *words], env=variables, cwd=application).returncode == 0

        def await_success(words, what, prefix=prefixes[2]):
            """Each attempt starts an interpreter, which takes a core from the nodes."""
            wait_until(lambda: succeeds(*words, prefix=prefix) or time.sleep(3), START_S, what)

        for host in machines:
            start(host, etcd, "--initial-cluster")
            start(host, serve, "--cluster")
        for prefix in prefixes:
            await_success(("shmcache", "cluster", "probe", "ready"), "a node", prefix)
        await_success(shlex.split(status), "a standby")
        assert succeeds(*shlex.split(failover))
        program = code_in(PAGE, "python").replace("10.0.0.", "10.77.0.")
        program = f"import shmcache\n{program}\ncache.set('a', 1)\nassert cache.get('a') == 1"
        assert succeeds("python", "-c", program, prefix=netns.command_prefix(machines[0].namespace))
        assert succeeds("shmcache", "set", "b", "2", "--url", "shm://default")
