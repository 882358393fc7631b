"""Projects with data directories of their own, and no address. Each test has a /dev/shm of its own."""

import pytest

from tests.start.test_search import in_container

pytestmark = pytest.mark.slow

PROJECTS = """
import asyncio, shutil, signal, time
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


def test_each_project_keeps_its_values_whichever_starts_first(projects):
    log = projects("""
a, b = shmcache.Cache(data_dir="a/cache"), shmcache.Cache(data_dir="b/cache")
a.set("k", "a")
assert b.get("k") is None
b.set("k", "b")
assert instance(a) == instance(shmcache.Cache()) == found() == "u0"
assert instance(b).startswith("u0-cache-") and instance(b) in shell("status", instance(b))
assert asyncio.run(shmcache.aio.Cache(data_dir="b/cache").get("k")) == "b"
if not (child := os.fork()):
    os._exit(b.get("k") != "b" or not b.add("forked", 1))
assert os.waitpid(child, 0)[1] == 0 and b.get("forked") and not a.get("forked")

stop("u0")
assert run("print(Cache(data_dir='b/cache').get('k'))") == "b" and not is_running("u0")
shell("stop", instance(b))
assert (b.get("k"), instance(b)) == ("b", "u0")
# The other project has restarted the instance that this cache was attached to.
assert a.get("k") == "a" and len(running()) == 2
""")
    assert "shmcache stop u0-cache-" in log
    assert "no effect" not in log


def test_projects_that_start_at_the_same_moment(projects):
    projects("""
program = "c = Cache(data_dir='{0}'); c.incr('{0}'); print(c.get('{1}'))"
started = [begin(program.format(*names)) for names in ("ab", "ba") * 3]
assert {one.communicate()[0] for one in started} == {"None\\n"}
assert [shmcache.Cache(data_dir=name).get(name) for name in "ab"] == [3, 3]
assert len(running()) == 2 and "u0" in running()
""")


def test_a_directory_is_the_same_under_any_path_and_a_copy_is_another(projects):
    projects("""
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


def test_a_removed_directory_gets_no_second_server(projects):
    projects("""
shmcache.Cache(data_dir="a").set("k", 1)
shutil.rmtree("a")
assert instance(shmcache.Cache(data_dir="a")) == "u0"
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
assert shmcache.connect().dbsize() == 1

os.environ["SHMCACHE_DATA_DIR"] = "a"
assert "u0-a-" in shell("stop") and running() == ["u0"]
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
stop("u0")
assert run("print(Cache(data_dir='b').get('k'))") == "b"
""")


def test_a_program_that_names_its_directory_in_only_some_processes_has_one_instance(projects):
    log = projects("""
plain, named = shmcache.Cache(), shmcache.Cache(data_dir="a")
plain.set("k", 1)
assert named.get("k") == 1
for restart in ("Cache(data_dir='a')", "Cache()"):
    kill(plain)
    run(f"{restart}.incr('k')")
assert run("print(Cache(data_dir='a').incr('k'))") == "4" and running() == ["u0"]
""")
    assert "no effect" in log


def test_an_instance_without_a_directory_serves_only_one_project(projects):
    projects("""
a = shmcache.Cache(data_dir="a")
a.set("k", "a")
kill(a)
run("Cache().set('other', 1)")
assert run("print(Cache(data_dir='b').get('k'))") == "None" and a.get("k") == "a"
stop("u0")
shmcache.Cache().set("k", "plain")
assert [shmcache.Cache(data_dir=name).get("k") for name in "cd"] == ["plain", None]
""")


def test_default_serves_the_directory_that_it_has(projects):
    projects("""
shmcache.Cache(data_dir="b").set("k", 1)
os.environ["SHMCACHE_DATA_DIR"] = "a"
serve()
assert instance(shmcache.Cache()) == "default"
""")
