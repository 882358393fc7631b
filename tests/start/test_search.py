"""Programs without an address, each in a container of its own: a /dev/shm of 64 MB, no home, a read-only /run."""

import os
import subprocess
import sys

import pytest

from tests.support.programs import skip_for_lack

UNSHARE = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
MOUNTS = "mount -t tmpfs -o size=64m none /dev/shm && mount -t tmpfs -o ro none /run"
PRELUDE = """
import glob, os, subprocess, sys, shmcache
from shmcache.errors import *
from shmcache.protocol.shm.presence import is_running
from shmcache.server import stop

def shell(*words):
    return subprocess.run([sys.executable, "-m", "shmcache.cli", *words], stdout=subprocess.PIPE, text=True).stdout

def serve():
    options = ["--workers=1", "--memory=4MB", "--log-size=1MB", "--runtime-dir=/dev/shm/run", "--channels=false"]
    server = subprocess.Popen([sys.executable, "-m", "shmcache.server", *options], stdout=subprocess.PIPE)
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
def test_own_instance_then_default():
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
assert "--shm-size" in open("/dev/shm/shmcache-0/u0.log").read()
assert found() == "u0"
serve()
assert (found(), found(start=True)) == ("default", "u0")
stop("default")
assert "u0 stopped; 1 process(es) used it" in shell("stop")
serve()
cache.set("k", 1)
assert shmcache.connect("shm://default").get("k") == b"1"

for uid, expected in ((999, "default"), (4321, "u0")):
    for path in glob.glob("/dev/shm/shmcache.default.*"):
        os.chown(path, uid, -1)
    assert (found(start=True), found()) == (expected, "default")
assert not shmcache.connect().attachment.is_private()
""")
    assert "shmcache stop u0" in log


@pytest.mark.slow
def test_serve_ends_an_unused_own_instance_and_keeps_its_clients():
    in_container("""
assert found(start=True) == "u0"
shell("set", "k", "v")
assert shell("get", "k").strip() == "v" and shell("stats")
serve()
assert not glob.glob("/dev/shm/shmcache.u0.*")
client = shmcache.connect(start=True)
stop("default")
try:
    client.set("k", 1, timeout=0.3)
except Unavailable:
    assert not is_running("u0")
else:
    sys.exit("it has left `default`")
""")


@pytest.mark.slow
@pytest.mark.parametrize("taken_mb", [58, 64])
def test_no_space(taken_mb):
    in_container(f"""
with open("/dev/shm/other", "wb") as file:
    file.write(bytes({taken_mb} << 20))
assert "--shm-size" in found(start=True)
""")
