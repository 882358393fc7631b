"""The unit under a real systemd, installed by the commands of docs/operations/install.md."""

import json
import re
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.instance import wait_until
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
ROOT = Path(__file__).resolve().parents[2]
PATH = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
Shell = Callable[[str], str]


@pytest.fixture(scope="module")
def cgroup() -> Iterator[Path]:
    """An empty control group below this process' own."""
    root_or_skip("namespaces")
    mounts = [mount.mountpoint for mount in psutil.disk_partitions(all=True) if mount.fstype == "cgroup2"]
    if not mounts:
        pytest.skip("cgroup2 is not mounted")
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    folder = Path(mounts[0], own, f"shmcache-test-{uuid.uuid4().hex[:8]}")
    folder.mkdir()
    yield folder
    wait_until(lambda: "populated 0" in (folder / "cgroup.events").read_text(), 60, "all processes end")
    for each in sorted(folder.glob("**/"), reverse=True):
        each.rmdir()


@pytest.fixture(scope="module")
def sh(cgroup: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """Runs commands as root of a system in which shmcache@main serves."""
    program_or_skip("systemctl")
    boot = [
        *("sh", "-c", 'echo $$ >"$0" && exec "$@"', cgroup / "cgroup.procs"),
        *"setpriv --pdeathsig KILL unshare --pid --mount --net --ipc --uts --cgroup --kill-child sh".split(),
        *(Path(__file__).with_name("boot_systemd.sh"), tmp_path_factory.mktemp("root"), ROOT, sys.base_prefix),
        *(Path(psutil.__file__).parents[1], f"python3.{sys.version_info.minor}"),
    ]
    with subprocess.Popen(boot, env=PATH, stdin=subprocess.DEVNULL, start_new_session=True) as outer:
        try:
            (init,) = wait_until(psutil.Process(outer.pid).children, 60, "the namespaces")
            socket = Path(f"/proc/{init.pid}/root/run/systemd/journal/stdout")
            wait_until(lambda: init.name() == "systemd" and socket.exists(), 60, "systemd")

            def run(script: str) -> str:
                script = f"trap '[ $? = 0 ] || journalctl -n 40 >&2' EXIT; cd /opt/source\n{script}"
                words = ["nsenter", "--target", str(init.pid), "--all", "sh", "-ec", script]
                done = subprocess.run(words, env=PATH, capture_output=True, text=True, check=False)
                assert done.returncode == 0, done.stdout + done.stderr
                return done.stdout.strip()

            run(re.findall(r"## systemd\n.*?```sh\n(.*?)```", (ROOT / "docs/operations/install.md").read_text(), re.DOTALL)[0])
            yield run
        finally:
            outer.kill()


def client(sh: Shell, code: str, user: str = "app") -> str:
    program = f"import shmcache; c = shmcache.connect('shm://main', timeout=60); {code}"
    return sh(f'setpriv --reuid {user} --regid {user} --init-groups python -c "{program}"')


def show(sh: Shell, name: str, instance: str = "main") -> str:
    return sh(f"systemctl show --value -p {name} shmcache@{instance}")


def test_only_members_of_the_group_are_served(sh: Shell):
    assert "is ready" in show(sh, "StatusText")
    assert client(sh, "print(shmcache.Cache('shm://main').get_or_compute('n', lambda: 7, ttl=60))") == "7"
    with pytest.raises(AssertionError, match=r"shmcache\.errors\.\w+: .*group"):
        client(sh, "c.get('n')", "stranger")


def test_doctor_sees_into_the_unit(sh: Shell):
    found = {check["name"]: check for check in json.loads(sh("shmcache doctor main --json"))["checks"]}
    assert found["container memory of main"]["level"] == "ok"
    assert f"system users (uid {sh('id -u shmcache')})" in found["systemd RemoveIPC"]["finding"]


def test_data_and_functions_survive_a_stop(sh: Shell):
    library = r"#!lua name=lib\nredis.register_function([[f]], function() return 5 end)"
    client(sh, f"c.set('k', 'warm'); c.function_load('{library}')")
    sh("systemctl stop shmcache@main")
    assert (show(sh, "Result"), show(sh, "ExecMainStatus")) == ("success", "0")
    sh("systemctl start shmcache@main")
    assert client(sh, "print(c.get('k'), c.fcall('f', 0))") == "b'warm' 5"


def test_a_killed_worker_is_a_warning_in_the_journal(sh: Shell):
    supervisor = show(sh, "MainPID")
    worker = client(sh, "from shmcache.protocol.shm.directory import Directory as D; print(D.open('main').snapshot().shards[0].owner_pid)")
    sh(f"kill -9 {worker}")
    assert client(sh, "print(all(c.set(str(n), n) for n in range(100)))") == "True"
    assert show(sh, "MainPID") == supervisor
    lines = [json.loads(line) for line in sh("journalctl --sync; journalctl -p warning -t shmcache -o cat").splitlines()]
    assert {line["level"] for line in lines} == {"warning"}
    assert int(worker) in [line["pid"] for line in lines if "died" in line["event"]]


def test_a_killed_supervisor_is_started_again(sh: Shell):
    client(sh, "c.set('k', 'kept')")
    sh(f"kill -9 {show(sh, 'MainPID')}")
    wait_until(lambda: sh("sleep 0.5") or (show(sh, "NRestarts"), show(sh, "SubState")) == ("1", "running"), 120)
    assert client(sh, "print(c.append('k', '!'))") == "5"


def test_a_bad_configuration_is_an_error_and_fails_the_unit(sh: Shell):
    sh("printf '[memory]\\nmemory = \"plenty\"' >/etc/shmcache/bad.toml; ! systemctl start shmcache@bad")
    wait_until(lambda: sh("sleep 0.5") or show(sh, "SubState", "bad") == "failed", 120)
    assert "plenty" in sh("journalctl --sync; journalctl -p err -t shmcache")


def test_every_process_works_in_the_sandbox(sh: Shell):
    """With all options of the example, and ports for clients and replicas. The data survive the loss of /dev/shm."""
    sh(r"""
        sed -E 's/^#(\w)/\1/' packaging/example.toml >/etc/shmcache/all.toml
        printf '[network]\nlisten = ["tcp://127.0.0.1:7400"]\n' >>/etc/shmcache/all.toml
        printf '[replication]\nrelay_listen = "tcp://127.0.0.1:7410"\n' >>/etc/shmcache/all.toml
        systemctl start shmcache@all
        shmcache --url tcp://127.0.0.1:7400 set k durable
        shmcache restart --rolling all
        systemctl stop shmcache@all
        rm /dev/shm/shmcache.all.*
        test -d /var/lib/shmcache/all/log
        systemctl start shmcache@all
    """)
    assert sh("""python -c 'import redis; print(redis.Redis("127.0.0.1").get("k"))'""") == "b'durable'"
    assert not sh("journalctl --sync; journalctl -q -p err -u shmcache@all")
