"""The Python side of macOS, on Linux: programs run without what macOS lacks (as_macos.py)."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.instance import running_instance

HERE = Path(__file__).parent
pytestmark = pytest.mark.slow


def as_macos(*words, code=0):
    command = [sys.executable, HERE / "as_macos.py", *words]
    environment = {name: value for name, value in os.environ.items() if name != "SHMCACHE_URL"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done


@pytest.fixture(scope="module")
def server():
    with running_instance(workers=2, channels=True) as instance:
        yield instance


def test_clients_and_backends_reach_a_server(server):
    as_macos(HERE / "use_clients.py", server.tcp)


def test_clients_and_backends_work_in_the_process():
    assert not as_macos(HERE / "use_clients.py", "memory://shared").stderr


def test_scripts_and_views_work_with_the_portable_backing():
    as_macos(HERE / "in_process.py")


def test_a_cache_without_an_address_is_in_the_process_and_says_so_once(tmp_path):
    (tmp_path / "program.py").write_text("""
import shmcache
shmcache.Cache().set("key", 1)
print(shmcache.Cache().get("key"), shmcache.connect(start=True).dbsize(), shmcache.cached(ttl=60)(abs)(-2))
""")
    done = as_macos(tmp_path / "program.py")
    (line,) = done.stderr.splitlines()
    assert "a cache of its own (memory://)" in line
    assert done.stdout == "1 1 2\n"


def test_commands_reach_a_server(server):
    assert as_macos("shmcache", "set", "--url", server.tcp, "greeting", "hello").stdout == "OK\n"
    assert as_macos("shmcache", "--url", server.tcp, "exec", "STRLEN", "greeting").stdout.endswith("5\n")
    assert '"keys"' in as_macos("shmcache", "stats", "--json", server.tcp).stdout


@pytest.mark.parametrize(
    ("words", "code"),
    [("serve --memory 1GB", 2), ("cluster status", 2), ("get key", 1), ("stats shm://main", 1)],
)
def test_commands_for_linux_say_so_in_one_line(words, code):
    (line,) = as_macos("shmcache", *words.split(), code=code).stderr.splitlines()
    assert "needs Linux" in line


@pytest.mark.parametrize("call", ["Cache('shm://main', start=True)", "Cache(start=False)", "connect()"])
def test_a_local_instance_names_the_alternatives(tmp_path, call):
    (tmp_path / "program.py").write_text(f"import shmcache; shmcache.{call}")
    line = as_macos(tmp_path / "program.py", code=1).stderr.splitlines()[-1]
    assert "ConfigError: a local instance (shm://) needs Linux: use tcp://" in line
