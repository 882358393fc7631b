"""A project's tests beside its running site. Each test has a /dev/shm of its own."""

import pytest

from tests.start.test_projects import write
from tests.start.test_search import in_container

pytestmark = pytest.mark.slow

TESTS = """
import concurrent.futures, os, pathlib, subprocess, sys, unittest
import limits, shmcache, shmcache.ratelimit

cache = shmcache.Cache()

class Tests(unittest.TestCase):
    def test_a_run_with_its_children(self):
        assert cache.get("user:7") != "of the site"
        cache.set("user:7", "of a test")
        child = "import shmcache; assert shmcache.Cache().get('user:7') == 'of a test'"
        subprocess.run([sys.executable, "-c", child], cwd="/", check=True)
        subprocess.run([sys.executable, "-m", "shmcache.cli", "del", "other"], check=True)
        shmcache.ratelimit.Storage().incr("logins", 900)
        with open("instances", "a") as file:
            print(cache.client.attachment.snapshot.instance, file=file)
"""
BESIDE_THE_SITE = """
os.chdir({root!r})
os.environ |= {{"SHMCACHE_MEMORY": "8MB", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}}
os.environ["XDG_STATE_HOME"] = os.getcwd()
serve()
site, default = shmcache.Cache(), shmcache.Cache("shm://default")
for cache in (site, default):
    cache.set_many({{"user:7": "of the site", "other": 1}})
before = sorted(glob.glob("/dev/shm/shmcache.*.directory") + glob.glob("shmcache/*.log"))
subprocess.run([sys.executable, "-m", *{command!r}.split()], stdout=sys.stderr, check=True)
for cache in (site, default):
    assert cache.get_many(["user:7", "other"]) == {{"user:7": "of the site", "other": 1}}
(used,) = set(open("instances").read().split())
assert not is_running(used) and not glob.glob(f"/dev/shm/shmcache.{{used}}.*")
until = time.monotonic() + 20
while sorted(glob.glob("/dev/shm/shmcache.*.directory") + glob.glob("shmcache/*.log")) != before:
    assert time.monotonic() < until
    time.sleep(0.01)
"""


@pytest.mark.parametrize(
    "command",
    ["pytest -p shmcache.pytest_plugin -p xdist -n 2 --dist each", "pytest", "unittest", "test_site"],
    ids=["xdist", "without the plugin", "unittest", "as a script"],
)
def test_a_run_has_an_instance_that_ends_with_it(tmp_path, command):
    write(tmp_path, {"test_site.py": TESTS + "if __name__ == '__main__': unittest.main()"})
    in_container(BESIDE_THE_SITE.format(root=str(tmp_path), command=command))


def test_a_run_begins_before_its_first_cache(tmp_path):
    tests = (
        TESTS.partition("cache = ")[0]
        + """
class Tests(unittest.TestCase):
    def test_only_a_child_has_a_cache(self):
        child = "import shmcache; cache = shmcache.Cache(); cache.set('user:7', 0); "
        child += "print(cache._state.url[6:], file=open('instances', 'a'), flush=True)"
        subprocess.run([sys.executable, "-c", child], check=True)
"""
    )
    write(tmp_path, {"test_site.py": tests})
    in_container(BESIDE_THE_SITE.format(root=str(tmp_path), command="unittest"))


POOLS = """
from concurrent.futures import ProcessPoolExecutor
import shmcache

def store(key):
    shmcache.Cache().set(key, 1)

def in_a_pool(key):
    with ProcessPoolExecutor(1) as pool:
        pool.submit(store, key).result()

def test_before():
    in_a_pool("before")

def test_with_the_server(shmcache_server):
    in_a_pool("during")
    assert list(shmcache.Cache(shmcache_server)) == ["during"]

def test_after():
    in_a_pool("after")
    assert sorted(shmcache.Cache()) == ["after", "before"]
"""


def test_the_workers_of_a_pool_use_the_server_of_their_test(tmp_path):
    write(tmp_path, {"test_pools.py": POOLS})
    in_container(f"""
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
command = [sys.executable, "-m", "pytest", "-p", "shmcache.pytest_plugin"]
subprocess.run(command, cwd={str(tmp_path)!r}, stdout=sys.stderr, check=True)
""")
