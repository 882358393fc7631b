"""Projects with data directories of their own, and no address. Each test has a /dev/shm of its own."""

import pytest

from tests.start.test_search import in_container

pytestmark = pytest.mark.slow

PROJECTS = """
import asyncio, shutil, signal
import shmcache.aio
from shmcache.protocol.shm.directory import listed_instances

os.environ["SHMCACHE_MEMORY"] = "8MB"

def instance(cache):
    cache.client.ping()
    return cache.client.attachment.snapshot.instance

def running():
    return sorted(filter(is_running, listed_instances()))

def begin(program, **variables):
    command = [sys.executable, "-c", f"from shmcache import *; {program}"]
    return subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE, text=True)

def run(program, **variables):
    return begin(program, **variables).communicate()[0].strip()

def kill(cache):
    name = instance(cache)
    os.kill(cache.client.attachment.snapshot.supervisor_pid, signal.SIGKILL)
    while is_running(name):
        time.sleep(0.01)
"""


@pytest.fixture
def projects(tmp_path):
    """Runs a program in an empty directory, and returns its stderr."""
    return lambda program: in_container(f"{PROJECTS}\nos.chdir({str(tmp_path)!r})\n{program}")


def test_each_directory_has_its_own_instance(projects):
    log = projects("""
plain, a, b = shmcache.Cache(), shmcache.Cache(data_dir="a/cache"), shmcache.Cache(data_dir="b/cache")
assert plain.add("k", "plain") and a.add("k", "a") and b.add("k", "b")
assert instance(b).startswith("u0-cache-") and instance(b) in shell("status", instance(b))
assert asyncio.run(shmcache.aio.Cache(data_dir="b/cache").get("k")) == "b"
if not (child := os.fork()):
    os._exit(b.get("k") != "b" or not b.add("forked", 1))
assert os.waitpid(child, 0)[1] == 0 and b.get("forked") and not a.get("forked")
for name in running():
    stop(name)
assert [cache.get("k") for cache in (b, a, plain)] == ["b", "a", None]
""")
    assert "no effect" not in log


def test_projects_that_start_at_the_same_moment(projects):
    projects("""
program = "c = Cache(data_dir='{0}'); c.incr('{0}'); print(c.get('{1}'))"
started = [begin(program.format(*names)) for names in ("ab", "ba") * 3]
assert {one.communicate()[0] for one in started} == {"None\\n"}
assert [shmcache.Cache(data_dir=name).get(name) for name in "ab"] == [3, 3]
assert len(running()) == 2
""")


def test_a_directory_is_the_same_under_any_path_and_a_copy_is_another(projects):
    log = projects("""
os.environ["HOME"] = os.getcwd()
for name in ("a", "b"):
    os.mkdir(name)
    os.symlink(name, f"link-{name}")
    paths = (f"link-{name}", name, f"~/{name}/", os.path.abspath(name))
    assert len({instance(shmcache.Cache(data_dir=path)) for path in paths}) == 1
assert len(running()) == 2
shutil.copytree("a", "copy")
assert instance(shmcache.Cache(data_dir="copy")).startswith("u0-copy-")
""")
    assert "no effect" not in log


def test_a_removed_directory_gets_no_second_server(projects):
    projects("""
shmcache.Cache(data_dir="a").set("k", 1)
shutil.rmtree("a")
assert shmcache.Cache(data_dir="a").get("k") == 1 and len(running()) == 1
""")


def test_the_variable_and_the_backends(projects):
    projects("""
from shmcache.cachelib import ShmCache
from django.conf import settings

shmcache.Cache(data_dir="b").set("k", "shared")
program = "Cache().set('k', 1); print(connect().get('k'), connect(start=True).get('k'))"
assert run(program, SHMCACHE_DATA_DIR="a") == "b'1' b'1'"
backend = {"BACKEND": "shmcache.django.Cache", "OPTIONS": {"DATA_DIR": "a"}}
settings.configure(SECRET_KEY="s" * 50, CACHES={"default": backend})
from django.core.cache import cache
cache.set("django", 1)
ShmCache(data_dir="a").set("cachelib", 1)
assert shmcache.Cache(data_dir="b").client.dbsize() == 1

os.environ["SHMCACHE_DATA_DIR"] = "a"
assert "u0-a-" in shell("stop") and len(running()) == 1
assert cache.get("django") == ShmCache().get("cachelib") == shmcache.Cache().get("k") == 1
""")


def test_the_data_of_a_killed_server_stay_with_their_project(projects):
    projects("""
a, b = shmcache.Cache(data_dir="a"), shmcache.Cache(data_dir="b")
a.set("k", "a")
kill(a)
assert b.add("k", "b")
assert run("print(Cache(data_dir='a').get('k'))") == "a"
kill(b)
assert run("print(Cache(data_dir='b').get('k'))") == "b"
""")


def test_a_deleted_value_stays_deleted_whatever_else_runs(projects):
    projects("""
run("Cache(data_dir='a').set('k', 1)")
stop(*running())
serve()
assert run("print(Cache(data_dir='a').delete('k'))") == "True"
for name in running():
    stop(name)
assert run("print(Cache(data_dir='a').get('k'))") == "None"
""")


def test_a_cache_uses_the_instance_that_holds_its_directory_and_no_other(projects):
    projects("""
name, cache = "main", shmcache.Cache(data_dir="a", when_down="raise")
serve("--name=main", "--data-dir=a", "--snapshot-every=1h")
cache.set("k", 1)
assert run("print(connect().get('k'))", SHMCACHE_DATA_DIR="a") == "b'1'"
stop(name)
try:
    cache.client.set("k", 2, timeout=0.3)
except Unavailable:
    assert not running()
else:
    sys.exit("it has taken the directory during a restart")
assert run("print(Cache(data_dir='a', timeout=0.3).get('k'))") == "None" and not running()
serve("--name=main", "--data-dir=a", "--snapshot-every=1h")
assert instance(cache) == name
shell("stop", name, "--purge")
serve("--name=main")
assert cache.incr("k") == 2 and instance(cache).startswith("u0-a-")
""")


def test_no_server_takes_a_directory_whose_newer_data_are_in_another_one_s_memory(projects):
    projects("""
cache = shmcache.Cache(data_dir="a")
cache.set("role", "admin")
automatic = instance(cache)
kill(cache)
command = [sys.executable, "-m", "shmcache", "serve", "--name=main", "--data-dir=a"]
refused = subprocess.run(command, capture_output=True, timeout=60)
assert refused.returncode and automatic.encode() in refused.stderr
cache.set("role", "editor")
cache.close()
shell("stop", automatic)
serve("--name=main", "--data-dir=a")
assert run("print(Cache(data_dir='a').pop('role'))") == "editor"
stop("main")
assert run("print(Cache(data_dir='a', timeout=0.3).get('role'))") == "None" and not running()
serve("--name=main", "--data-dir=a")
assert cache.get("role") is None and instance(cache) == "main"
""")
