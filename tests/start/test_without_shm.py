"""A host whose /dev/shm cannot be used: every way in names the cause and `memory://`."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.instance import running_instance
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip
from tests.support.tiers import scaled

NEW_DEV = "mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod -m 666 /dev/urandom c 1 9"
HOSTS = {
    "does not exist": NEW_DEV,
    "is not a directory": f"{NEW_DEV}; touch /dev/shm",
    "is read-only": "mount -t tmpfs -o ro none /dev/shm",
}
PROGRAM = """
import asyncio, sys, shmcache
from shmcache.errors import StartFailed
url = sys.argv[1]
calls = [
    lambda: shmcache.Cache(url).get("key"),
    lambda: shmcache.Cache(url).get_or_compute("key", list),
    lambda: asyncio.run(shmcache.aio.Cache(url).set("key", 1)),
    lambda: shmcache.connect(url).get("key"),
]
if sys.argv[2:]:
    calls += [lambda: shmcache.Cache().get("key"), lambda: shmcache.connect().get("key")]
for call in calls:
    try:
        sys.exit(f"no error: {call()}")
    except StartFailed as error:
        print(error)
"""


@pytest.fixture
def run(tmp_path):
    root_or_skip("mount namespaces")
    variables = {name: value for name, value in os.environ.items() if not name.startswith("SHMCACHE_")}
    variables |= {"SHMCACHE_RUNTIME_DIR": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}

    def python(setup, *words):
        inside = [program_or_skip("unshare"), "--mount", "sh", "-ec", f'{setup}; exec "$@"', "sh"]
        command = [*inside, sys.executable, *words]
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)

    return python


def assert_named(text, cause):
    assert text
    for line in text.splitlines():
        assert f"/dev/shm {cause}" in line and "memory://" in line


@pytest.mark.slow_after_first
@pytest.mark.parametrize("cause", HOSTS)
def test_clients_raise_instead_of_missing(run, cause):
    done = run(HOSTS[cause], "-c", PROGRAM, "shm://main", "and without an address")
    assert (done.returncode, done.stderr) == (0, "")
    assert_named(done.stdout, cause)


@pytest.mark.slow
def test_a_running_instance_behind_a_read_only_mount(run):
    with running_instance() as instance:
        done = run("mount --bind -o ro /dev/shm /dev/shm", "-c", PROGRAM, instance.url)
    assert (done.returncode, done.stderr) == (0, "")
    assert_named(done.stdout, "is read-only")


@pytest.mark.slow
@pytest.mark.parametrize("cause", scaled(["does not exist"], ["does not exist", "is read-only"]))
def test_the_command_line(run, cause):
    for words, code in (("serve --memory 64MB --workers 1", 1), ("get key", 2)):
        done = run(HOSTS[cause], "-m", "shmcache.cli", *words.split())
        assert done.returncode == code
        assert_named(done.stderr, cause)
    done = run(HOSTS[cause], "-m", "shmcache.cli", "doctor", "--json")
    (check,) = json.loads(done.stdout)["checks"]
    assert (done.returncode, check["level"]) == (1, "fail")
    assert_named(check["finding"] + check["advice"], cause)
