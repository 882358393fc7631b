"""Memoized functions in programs that are edited, moved, or run side by side."""

import os
import runpy
import subprocess
import sys

import pytest
from dogpile.cache import register_backend

import shmcache

register_backend("projects", "shmcache.dogpile", "Backend")

APP = """
import os, time
import rates
from rates import FEE
NAMES = {{1: "{name}"}}
NAMES[2] = "{second}"

class Tax:
    shares = [{share}]
    def of(self, amount):
        return amount * self.shares[0] + {extra}

@cache.memoize({options})
def get_user(uid):
    return NAMES[1], NAMES[2], helper(), rates.RATE, FEE, Tax().of({amount}), time.time()

def helper():
    return {helper}
"""
PARTS = {"name": "ann", "second": "bob", "options": ""}
PARTS |= dict.fromkeys(["share", "extra", "amount", "helper", "rate", "fee"], 1)


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Writes the application, and runs it as a new process would. Returns its `get_user`."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def deployed(cache, directory="one", header="", **changes):
        (folder := tmp_path / directory).mkdir(exist_ok=True)
        parts = PARTS | changes
        (folder / "app.py").write_text(header + APP.format(**parts))
        (folder / "rates.py").write_text("RATE = int({rate})\nFEE = int({fee})".format(**parts))
        monkeypatch.syspath_prepend(folder)
        sys.modules.pop("rates", None)
        namespace = {"__name__": "app", "__file__": str(folder / "app.py"), "cache": cache}
        exec(compile((folder / "app.py").read_text(), folder / "app.py", "exec"), namespace)
        return namespace["get_user"]

    yield deployed
    sys.modules.pop("rates", None)


@pytest.fixture
def started(instance, prefix):
    """As a cache that would start its own instance."""
    with shmcache.Cache(instance.url, prefix=prefix, start=True, when_down="raise", timeout=20) as cache:
        yield cache


@pytest.mark.parametrize("part", sorted(PARTS.keys() - {"options"}))
def test_edited_code_misses(local, deploy, part):
    old = deploy(local)(1)
    edited = deploy(local, **{part: 22})
    assert edited(1)[:-1] == edited.__wrapped__(1)[:-1] != old[:-1]


def test_a_version_replaces_the_code(local, deploy):
    result = deploy(local, options="version=1")(1)
    assert deploy(local, options="version=1", amount=22, helper=22)(1) == result
    assert deploy(local, options="version=2")(1) != result


@pytest.mark.parametrize("options", ["", "version=1", "key='user:{uid}'"])
def test_two_projects_do_not_share_results_on_an_auto_started_instance(started, deploy, options):
    """The two have the same code: only their data may differ."""
    first = deploy(started, options=options)(1)
    second = deploy(started, "two", options=options)
    assert second(1) != first
    assert second.delete(1)


def test_code_that_reads_files_next_to_it_does_not_share_results(local, tmp_path):
    program = "from pathlib import Path\nHERE = Path(__file__).parent\ndef name(): return HERE.name"
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "app.py").write_text(program + "\nresult = cache.memoize(name)()")
        assert runpy.run_path(tmp_path / name / "app.py", {"cache": local})["result"] == name


@pytest.mark.parametrize(("start", "second"), [(True, "two"), (False, "one")], ids=["auto-started", "named"])
def test_two_projects_with_dogpile(instance, client, tmp_path, start, second):
    program = """from dogpile.cache import make_region
region = make_region().configure("projects", arguments=arguments)
many = region.get_or_create_multi(["b"], lambda *keys: [name])
result = region.cache_on_arguments()(lambda uid: name)(1), *many, region.get("b")
region.backend._cache.close()"""

    def run(folder, name):
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / "app.py").write_text(program)
        given = {"name": name, "arguments": {"url": instance.url, "start": start}}
        return set(runpy.run_path(tmp_path / folder / "app.py", given)["result"])

    client.flushall()
    assert [run("one", "one"), run("one", "again"), run("two", "two")] == [{"one"}, {"one"}, {second}]
    assert client.exists("dogpile::b")


def test_scripts_in_one_directory_share_dogpile_keys_but_not_their_functions(instance, client, tmp_path):
    program = """from dogpile.cache import make_region
region = make_region().configure("projects", arguments={"url": url, "start": True})
result = region.cache_on_arguments()(lambda: name)(), region.get_or_create("shared", lambda: name)
region.backend._cache.close()"""

    def run(name):
        (path := tmp_path / f"{name}.py").write_text(program)
        return runpy.run_path(path, {"name": name, "url": instance.url}, "__main__")["result"]

    client.flushall()
    assert [run("one"), run("two")] == [("one", "one"), ("two", "one")]


def output(python, path, *arguments, **environment):
    command = [python, path, *arguments]
    return subprocess.check_output(command, env=os.environ | environment, text=True, timeout=150).splitlines()


@pytest.mark.slow
@pytest.mark.needs_server
def test_processes_can_be_sent_functions_and_share_no_closure_over_a_connection(instance, prefix, tmp_path):
    (tmp_path / "main.py").write_text("""
import multiprocessing, os, sqlite3, sys, joblib, shmcache
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2], when_down="raise", timeout=30)

@cache.memoize
def fib(n):
    return n if n < 2 else fib(n - 1) + fib(n - 2)

@cache.memoize(60, tags=["n:{n}"])
def loaded_by(n):
    return os.getpid()

def query(connection):
    return cache.memoize(lambda: connection and os.getpid())()

def work(given, function):
    return given.get("k"), function(1), query(sqlite3.connect(":memory:")) == os.getpid()

if __name__ == "__main__":
    cache.set("k", "v")
    expected = work(cache, loaded_by)
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        print(pool.apply(work, (cache, loaded_by)) == expected)
    tasks = [joblib.delayed(loaded_by)(1), joblib.delayed(fib)(30), joblib.delayed(cache.get)("k")]
    print(joblib.Parallel(2)(tasks) == [os.getpid(), 832040, "v"], fib(30), fib.cache_info().misses)
""")
    assert output(sys.executable, tmp_path / "main.py", instance.url, prefix) == ["True", "True 832040 0"]


@pytest.mark.slow
@pytest.mark.needs_server
def test_a_joblib_worker_returns_an_object_of_a_script_s_class(instance, prefix, tmp_path):
    (tmp_path / "main.py").write_text("""
import dataclasses, sys, joblib, shmcache
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2], pickle="secret", when_down="raise", timeout=30)

@dataclasses.dataclass
class Score:
    value: int

@cache.memoize
def doubled(score):
    return Score(2 * score.value)

doubled(Score(1))
print(joblib.Parallel(2)(joblib.delayed(doubled)(Score(n)) for n in (1, 2, 2)))
print(doubled(Score(1)), doubled.cache_info().hits)
""")
    lines = output(sys.executable, tmp_path / "main.py", instance.url, prefix)
    assert lines == ["[Score(value=2), Score(value=4), Score(value=4)]", "Score(value=2) 1"]


@pytest.mark.slow
@pytest.mark.needs_server
def test_a_later_run_gets_a_pool_worker_s_generic_model(instance, prefix, tmp_path):
    (tmp_path / "main.py").write_text("""
import sys, pydantic, shmcache
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2], pickle="secret", when_down="raise", timeout=30)

class Page[T](pydantic.BaseModel):
    rows: list[T]

@cache.memoize
def page():
    return Page[int](rows=[1])

def work():
    page()

if __name__ == "__main__" and sys.argv[3:]:
    import multiprocessing
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        pool.apply(work)
elif __name__ == "__main__":
    print(repr(page()), page.cache_info().hits)
""")
    command = sys.executable, tmp_path / "main.py", instance.url, prefix
    assert output(*command, "pool") + output(*command) == ["Page[int](rows=[1]) 1"]
