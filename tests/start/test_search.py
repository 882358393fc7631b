"""Programs without an address, each in a container of its own: a /dev/shm of 64 MB, no home, a read-only /run."""

import os
import subprocess
import sys

import pytest

from tests.support.programs import skip_for_lack

UNSHARE = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
MOUNTS = "mount -t tmpfs -o size=64m none /dev/shm && mount -t tmpfs -o ro none /run"
PRELUDE = """
import glob, os, subprocess, sys, time, shmcache
from shmcache.errors import *
from shmcache.protocol.shm.presence import is_running
from shmcache.server import stop

def shell(*words, cwd=None):
    command = [sys.executable, "-m", "shmcache.cli", *words]
    return subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout

def serve(*more):
    options = ["--workers=1", "--memory=4MB", "--log-size=1MB", "--runtime-dir=/dev/shm/run", "--channels=false"]
    server = subprocess.Popen([sys.executable, "-m", "shmcache.server", *options, *more], stdout=subprocess.PIPE)
    assert b"ready" in server.stdout.readline()

def found(**options):
    try:
        with shmcache.connect(**options) as client:
            return client.attachment.snapshot.instance
    except InstanceNotFound as error:
        return str(error)
"""


def in_container(program):
    """Its stderr. All its processes end with it."""
    if os.geteuid() or subprocess.run([*UNSHARE, "sh", "-c", MOUNTS], capture_output=True, check=False).returncode:
        skip_for_lack("root, for mount and pid namespaces")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "SHMCACHE_"))}
    environment |= {"HOME": "/run/home", "XDG_RUNTIME_DIR": "/dev/shm"}
    command = [*UNSHARE, "sh", "-c", f'{MOUNTS} && "$@"; exit $?', "sh", sys.executable, "-c", PRELUDE + program]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.slow
def test_a_project_has_its_own_instance_and_uses_default_only_by_name():
    log = in_container("""
cache = shmcache.Cache()
assert "start=True" in found() and not os.listdir("/dev/shm")
# Not even the runtime folder can be made.
open("/dev/shm/shmcache", "w").close()
for number in range(100):
    cache.set(f"k{number}", bytes(1 << 20))
cache.set("large", bytes(8 << 20))
assert len(cache.get("large")) == 8 << 20
assert int(cache.client.config_get("maxmemory")["maxmemory"]) == 30 << 20
own = found()
assert "--shm-size" in open(f"/dev/shm/shmcache-0/{own}.log").read()
serve()
assert found() == found(start=True) == own
assert f"{own} stopped; 1 process(es) used it" in shell("stop")
assert "shm://default" in found()
cache.set("k", 1)
assert shmcache.connect("shm://default").get("k") is None

os.chown(f"/dev/shm/shmcache.{own}.directory", 4321, -1)
for start in (True, False):
    assert "belongs to user 4321" in found(start=start)
""")
    assert log.count("SHMCACHE_URL=shm://default") == 1


@pytest.mark.slow
def test_two_projects_keep_their_values_and_commands_find_them(tmp_path):
    in_container(f"""
os.chdir({str(tmp_path)!r})
os.environ["SHMCACHE_MEMORY"] = "8MB"
from shmcache.cachelib import ShmCache

def project(name):
    os.makedirs(f"{{name}}/.git")
    module = {{"__file__": os.path.abspath(f"{{name}}/app.py"), "Cache": shmcache.Cache, "ShmCache": ShmCache}}
    return eval("Cache(), ShmCache()", module)

a, b = project("a"), project("b")
for cache in a:
    cache.set("user:7", "of a")
assert shell("get", "user:7") == "of a\\n"
assert "has no running instance" in shell("stop", cwd="b")
for cache in b:
    assert cache.get("user:7") is None
    cache.clear()
    cache.set("user:7", "of b")
assert [cache.get("user:7") for cache in a] == ["of a", "of a"]

note, value = shell("get", "user:7", cwd="b/.git").splitlines()
assert "using instance 'u0-b-" in note and "also running: u0-a-" in note and value == "of b"
assert "instances on this host: u0-a-" in shell("get", "user:7")
assert [shell("status", "--json", cwd=name).count('"instance"') for name in (".", "a")] == [2, 1]
serve()
assert "using instance 'default'" in shell("get", "user:7")
""")


@pytest.mark.slow
@pytest.mark.parametrize("taken_mb", [58, 64])
def test_no_space(taken_mb):
    in_container(f"""
with open("/dev/shm/other", "wb") as file:
    file.write(bytes({taken_mb} << 20))
assert "--shm-size" in found(start=True)
""")
