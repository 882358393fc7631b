"""A fingerprint describes the code that is running, and all workers that run this code share results."""

import contextlib
import importlib
import os
import subprocess
import sys
import time
import types
from pathlib import Path

import pandas as pd
import pytest

from tests.support.instance import running_instance
from tests.support.markdown import named_files

FUNCTION = "\n@cache.memoize\ndef rate():\n    return {}\n"
EDITS = {
    "literal": "VAT = {'de': @}",
    "derived": "BASE = [@]\nVAT = {name: BASE[0] for name in ['de']}",
    "computed": "import json\nVAT = json.loads('{\"de\": @}')",
    "flag": "LOW = @ == 7\nif LOW:\n VAT = {'de': 7}\nelse:\n VAT = {'de': 19}",
    "condition": "VAT = {'de': 19}\nif @ < 10:\n VAT['de'] = 7",
    "rows": "ROWS = [('de', @), ('fr', 1)]\nVAT = {}\nfor name, rate in ROWS:\n VAT[name] = rate",
    "break": "VAT = {'de': 0}\nwhile True:\n VAT['de'] += 1\n if VAT['de'] == @: break",
    "with": "import io\nPATH = '@'\nwith io.StringIO(PATH) as file:\n VAT = {'de': int(file.read())}",
    "try": "try:\n 1 / (@ - 7)\n VAT = {'de': 19}\nexcept ZeroDivisionError:\n VAT = {'de': 7}",
    "match": "match @:\n case 7: VAT = {'de': 7}\n case _: VAT = {'de': 19}",
    "argument": "VAT = {}\ndef fill(table): table['de'] = @\nfill(VAT)",
    "setup": "def setup():\n global VAT\n VAT = {'de': @}\nsetup()",
    "alias": "VAT = {}\nOTHER = VAT\nOTHER['de'] = @",
    "result": "VAT = {}\ndef fill(table): table['de'] = @\ndone = fill(VAT)",
    "nested": "VAT = {}\ndef fill(): VAT['de'] = @\ndef setup(): return fill()\ndone = setup()",
    "class": "class Tax:\n if @ < 10: rate = 7\n else: rate = 19\nVAT = {'de': Tax.rate}",
    "default": "BASE = [@]\ndef first(rows=BASE): return rows[0]\nVAT = {'de': first()}",
}
IMPORTS = {"from taxes import *": "VAT", "from taxes import VAT": "VAT", "import taxes": "taxes.VAT"}


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=1) as found:
        yield found


class Project:
    def __init__(self, root):
        self.root = root

    def write(self, **modules):
        # A file's time lags by up to one tick of the kernel.
        probe, now_ns = self.root / "probe", time.time_ns()
        while probe.touch() or probe.stat().st_ctime_ns <= now_ns:
            time.sleep(0.001)
        for name, text in modules.items():
            (self.root / f"{name}.py").write_text(text)

    def stop(self):
        for path in self.root.glob("*.py"):
            sys.modules.pop(path.stem, None)

    def start(self):
        """Imports all modules again, as a new process would."""
        self.stop()
        importlib.invalidate_caches()
        return importlib.import_module("prices")


@pytest.fixture
def project(tmp_path, monkeypatch, local):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.syspath_prepend(tmp_path / "current")
    monkeypatch.setitem(sys.modules, "caches", types.SimpleNamespace(cache=local))
    (tmp_path / "first").mkdir()
    (tmp_path / "current").symlink_to("first")
    yield (found := Project(tmp_path / "current"))
    found.stop()


def prices(header, expression="VAT['de']"):
    return f"from caches import cache\n{header}{FUNCTION.format(expression)}"


def taxes(edit, rate):
    return EDITS[edit].replace("@", str(rate))


@pytest.mark.parametrize("edit", EDITS)
def test_an_edit_between_runs_misses(project, edit):
    for header, name in IMPORTS.items():
        for rate in (19, 7):
            project.write(taxes=taxes(edit, rate), prices=prices(header, f"{name}['de']"))
            assert project.start().rate() == rate


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("text", "header", "expression"),
    [
        ("VAT = @", "from taxes import *", "VAT"),
        ("VAT = (@,)", "from taxes import *", "VAT[0]"),
        ("for VAT in ('19', '7'):\n if VAT == @: break", "import taxes", "taxes.VAT"),
        ("if not (VAT := @): raise KeyError", "import taxes", "taxes.VAT"),
        ("VAT = 0", "import taxes\ntaxes.VAT = int(@)\ndef add(): taxes.VAT += 1", "str(taxes.VAT)"),
        ("VAT = 0", "import taxes\nvars(taxes)['VAT'] = int(@)\ndef add(x): x.VAT += 1", "str(taxes.VAT)"),
    ],
)
def test_a_setting_without_an_assignment_counts_by_its_value(project, tmp_path, text, header, expression):
    # A patched environment would count as a test double, and always miss.
    setting = f"pathlib.Path({str(tmp_path / 'setting')!r}).read_text()"
    text, header = ("import pathlib\n" + one.replace("@", setting) for one in (text, header))
    project.write(taxes=text, prices=prices(header, expression))
    for rate in ("19", "7"):
        (tmp_path / "setting").write_text(rate)
        assert project.start().rate() == rate


LOCAL_IMPORTS = {
    "name": ("VAT = @", "from taxes import VAT", "VAT"),
    "module": ("VAT = @", "import taxes", "taxes.VAT"),
    "function": ("VAT = @\ndef get(): return VAT", "from taxes import get", "get()"),
    "class": ("class Tax: VAT = @", "from taxes import Tax", "Tax.VAT"),
    "branch": ("VAT = '7' if @ == '7' else '19'", "import taxes as module", "module.VAT"),
    "definition": (
        "if @ == '7':\n def get(): return '7'\nelse:\n def get(): return '19'",
        "from taxes import get",
        "get()",
    ),
    "backend": (
        "class A: vat = '7'\nclass B: vat = '19'\n"
        "def pick(name): return A() if name == '7' else B()\ntax = pick(@)",
        "from taxes import tax",
        "tax.vat",
    ),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", LOCAL_IMPORTS)
def test_a_setting_behind_a_local_import_counts(project, tmp_path, name):
    text, statement, expression = LOCAL_IMPORTS[name]
    text = "import pathlib\n" + text.replace("@", f"pathlib.Path({str(tmp_path / 'rate')!r}).read_text()")
    project.write(taxes=text, prices=prices("", expression).replace("return", f"{statement}; return"))
    for rate in ("19", "7"):
        (tmp_path / "rate").write_text(rate)
        function = project.start().rate
        assert [function() for _ in range(3)] == [rate] * 3 and function.cache_info().hits


@pytest.mark.slow_after_first
@pytest.mark.parametrize("change", ["taxes.VAT['de'] = @", "taxes.VAT = {'de': @}", "taxes.VAT.update(de=@)"])
def test_another_module_may_override_a_literal(project, change):
    project.write(taxes="VAT = {'de': 0}", prices=prices("import taxes, overrides", "taxes.VAT['de']"))
    for rate in (19, 7):
        project.write(overrides="import taxes\n" + change.replace("@", str(rate)))
        assert project.start().rate() == rate


@pytest.mark.slow_after_first
@pytest.mark.parametrize("edit", EDITS)
def test_a_first_call_after_the_files_have_changed_stores_nothing_for_the_new_code(project, edit):
    project.write(taxes=taxes(edit, 19), prices=prices("from taxes import VAT"))
    old = project.start()
    project.write(taxes=taxes(edit, 7))
    assert (old.rate(), old.rate(), old.rate.cache_info().hits) == (19, 19, 1)
    assert project.start().rate() == 7


def test_a_path_may_switch_to_a_release_with_older_files(project, tmp_path):
    (tmp_path / "second").mkdir()
    for release, rate in ((Project(tmp_path / "second"), 7), (project, 19)):
        release.write(taxes=taxes("computed", rate), prices=prices("from taxes import VAT"))
    old = project.start()
    project.write()
    project.root.unlink()
    project.root.symlink_to(tmp_path / "second")
    assert (old.rate(), project.start().rate()) == (19, 7)


@pytest.mark.parametrize(
    ("expression", "reloaded"), [("taxes.VAT['de']", 7), ("taxes.get()", 7), ("VAT['de']", 19)]
)
def test_a_reload_is_noticed(project, expression, reloaded):
    text = EDITS["computed"] + "\ndef get(): return @"
    project.write(
        taxes=text.replace("@", "19"), prices=prices("import taxes\nfrom taxes import VAT", expression)
    )
    running = project.start()
    assert running.rate() == 19
    project.write(taxes=text.replace("@", "7"))
    importlib.reload(running.taxes)
    assert (running.rate(), project.start().rate()) == (reloaded, 7)


@pytest.mark.parametrize(
    ("text", "header", "expression", "typo"),
    [
        ("class Tax: rate = @", "from taxes import Tax", "Tax.rate", ""),
        ("def get(rows=[@]): return rows[0]", "from taxes import get", "get()", ""),
        (EDITS["computed"], "import taxes", "taxes.VAT['de']", "typo\n"),
    ],
    ids=["class", "default", "failure"],
)
def test_what_survives_a_reload_stores_nothing_for_the_new_code(project, text, header, expression, typo):
    project.write(taxes=text.replace("@", "19"), prices=prices(header, expression))
    running = project.start()
    project.write(taxes=typo + text.replace("@", "7"))
    with contextlib.suppress(NameError):
        importlib.reload(sys.modules["taxes"])
    assert running.rate() == 19
    project.write(taxes=text.replace("@", "7"))
    assert project.start().rate() == 7


def test_a_class_may_outlive_its_module(project):
    project.write(taxes="class Tax: rate = 19", prices=prices("from taxes import Tax", "Tax.rate"))
    running = project.start()
    project.write(taxes="class Tax: rate = 7")
    del sys.modules["taxes"]
    importlib.import_module("taxes")
    assert (running.rate(), project.start().rate()) == (19, 7)


def test_a_link_behind_a_link_may_switch(project, tmp_path):
    for name, rate in (("old", 19), ("new", 7)):
        (tmp_path / name).mkdir()
        Project(tmp_path / name).write(taxes=taxes("computed", rate))
    (live := tmp_path / "live").symlink_to("old")
    (project.root / "taxes.py").symlink_to("../live/taxes.py")
    project.write(prices=prices("from taxes import VAT"))
    old = project.start()
    project.write()
    live.unlink()
    live.symlink_to("new")
    assert (old.rate(), project.start().rate()) == (19, 7)


def run(folder, program, *arguments, **variables):
    command = sys.executable, "-B", "-c", program, *arguments
    return subprocess.check_output(
        command, cwd=folder, env=os.environ | variables, text=True, timeout=150
    ).split()


def test_the_first_import_may_happen_while_open_is_patched(tmp_path):
    patch = "from unittest import mock\nwith mock.patch('builtins.open', mock.mock_open()):"
    run(tmp_path, patch + " from shmcache import Cache")


WORKER = """
import os, pathlib, sys, time
def worker(work):
    if not (pid := os.fork()):
        print(work(), flush=True)
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
"""


def test_files_may_change_before_shmcache_is_imported(instance, prefix, tmp_path):
    """A master has preloaded the old code. Its workers share with each other, but not with the new code."""
    caches = f"import shmcache\ncache = shmcache.Cache({instance.url!r}, prefix={prefix!r}, timeout=60)"
    application = prices("import os, taxes", "f'{sum(taxes.VAT.values())} {os.getpid()}'")
    Project(tmp_path).write(taxes=taxes("computed", 19), caches=caches, prices=application)
    old = """
import taxes
time.sleep(0.05)
pathlib.Path("taxes.py").write_text(sys.argv[1])
for _ in range(2):
    worker(lambda: __import__("prices").rate())
print(__import__("prices").rate())
"""
    new = """
import importlib, prices
print(prices.rate())
pathlib.Path("taxes.py").write_text("VAT = {'de': 5}")
importlib.reload(prices.taxes)
print(prices.rate())
"""
    words = run(tmp_path, WORKER + old, taxes("computed", 7)) + run(tmp_path, WORKER + new)
    assert words[::2] == ["19", "19", "19", "7", "5"] and words[1] == words[3]


def test_a_file_that_no_code_names_counts_and_a_moved_copy_hits(instance, prefix, tmp_path):
    caches = f"import shmcache\ncache = shmcache.Cache({instance.url!r}, prefix={prefix!r}, timeout=60)"
    program = "from prices import rate; print(rate(), rate.cache_info().hits)"
    (first := tmp_path / "first").mkdir()
    Project(first).write(caches=caches, prices=prices("", "__import__('taxes').VAT['de']"))
    for rate in (19, 7):
        Project(first).write(taxes=taxes("literal", rate))
        # A file counts as changed under a process that starts within the same tick of the kernel.
        time.sleep(0.02)
        assert run(first, program) == [str(rate), "0"]
    assert run(first.rename(tmp_path / "second"), program) == ["7", "1"]


ENVIRONMENT = """
import enum, functools, os, pydantic_settings
from os import environ as env
NAMES = "OTHER", "IN_GLOBAL"
class Name(enum.StrEnum): RATE = "IN_ENUM"
class Settings(pydantic_settings.BaseSettings, env_prefix="SHOP_"): vat: str
@functools.lru_cache
def get_settings(): return Settings()
def get(name="IN_DEFAULT"): return os.getenv(name)
functions = [
    lambda: [os.getenv(name) for name in ("OTHER", "IN_TUPLE")][1],
    lambda: [os.getenv(name) for name in NAMES][1],
    lambda: env["ALIASED"],
    lambda: os.environ[Name.RATE],
    lambda: get(),
    lambda: get_settings().vat,
]
print(*(cache.memoize(one)() for one in functions))
"""


@pytest.mark.slow
def test_the_environment_counts_however_the_code_names_it(instance, prefix, tmp_path):
    caches = f"import shmcache\ncache = shmcache.Cache({instance.url!r}, prefix={prefix!r}, timeout=60)"
    Project(tmp_path).write(prices=caches + ENVIRONMENT)
    time.sleep(0.02)
    names = "IN_TUPLE", "IN_GLOBAL", "ALIASED", "IN_ENUM", "IN_DEFAULT", "SHOP_VAT"
    for rate in ("19", "7"):
        assert run(tmp_path, "import prices", **dict.fromkeys(names, rate)) == [rate] * 6


def test_environments_at_two_paths_share_a_release_if_their_packages_are_equal(tmp_path):
    program = "from shmcache.cache.fingerprints.release import RELEASE; print(RELEASE.current({}))"
    releases = []
    for number, code in enumerate(("same", "same", "other")):
        (info := tmp_path / f"{number}/site-packages/tool-1.dist-info").mkdir(parents=True)
        local = "../../../bin/tool", "tool-1.dist-info/direct_url.json", "tool.pth"
        lines = [f"tool.py,sha256={code},1", *(f"{name},sha256=at{number},1" for name in local)]
        (info / "RECORD").write_text("\r\n".join(lines), newline="")
        time.sleep(0.02)
        releases += run(info.parents[1], program, PYTHONPATH=str(info.parent))
    assert releases[0] == releases[1] != releases[2]


STATE = """
import collections, os, socket, time, uuid
STARTED, PID, HOST, ID = time.time(), os.getpid(), socket.gethostname(), uuid.uuid4().hex
COUNT = 0
REQUESTS = 0
TABLE = {}
PASSED = {}
NESTED = {"seen": []}
ALIASED = []
INFO = {"pid": None}
LAZY = collections.defaultdict(list)
PEERS = {}
for peer in [HOST]:
    PEERS[peer] = 1
if host := socket.gethostname():
    NAMES = [host]
with open(__file__) as file:
    SIZE = len(file.read())

def count():
    global COUNT
    COUNT += PID
    TABLE[ID] = LAZY[ID]
"""
MIDDLEWARE = """
import operator, state
from state import ALIASED as other
state.INFO["pid"] = state.PID

def request():
    state.count()
    state.REQUESTS += state.PID
    operator.setitem(state.PASSED, state.ID, 1)
    seen = state.NESTED["seen"]
    seen.append(state.ID)
    other.append(state.ID)
"""
SERVE = """
import asyncio, socket, fastapi, sqlalchemy.ext.asyncio, shmcache.aio
async def serve():
    socket.gethostname = lambda: f"host{os.getpid()}"
    import middleware, shop
    if sys.argv[1] == "busy":
        middleware.request()
    async with shop.lifespan(shop.app), shop.AsyncSession(shop.app.state.engine) as session:
        await shop.find_product("A-7", session), await shop.find_cheapest(3, session)
    return shop.find_product.cache_info().misses + shop.find_cheapest.cache_info().misses
for _ in range(4):
    worker(lambda: asyncio.run(serve()))
"""


@pytest.mark.slow
def test_eight_workers_on_two_paths_share_results(instance, tmp_path):
    shop = named_files(Path(__file__).parents[2] / "docs/guides/fastapi.md")["shop.py"]
    reads = "TABLE, PASSED, NESTED, ALIASED, INFO, LAZY"
    assert shop.count("    row") == 2
    shop = shop.replace("    row", f"    repr([{reads}, PEERS, NAMES, SIZE])\n    row")
    header = "import state\nfrom state import *\n"
    shop = header + shop.replace("none_ttl=10", "none_ttl=600").replace("(ttl=60,", "(ttl=600,")
    shop = shop.replace('prefix="shop:"', 'prefix="shop:", timeout=60')
    misses = []
    for host in ("idle", "busy"):
        (folder := tmp_path / host).mkdir()
        Project(folder).write(shop=shop, state=STATE, middleware=MIDDLEWARE)
        misses += run(folder, WORKER + SERVE, host, SHMCACHE_URL=instance.url, SHMCACHE_PICKLE_KEY="k" * 32)
    assert misses == ["2"] + ["0"] * 7


def test_a_frame_has_one_key_whatever_pandas_has_cached(local):
    def load(start="2020"):
        days = pd.date_range(start, periods=2)
        return pd.DataFrame({"day": days, "month": days.to_period("M"), "n": pd.array([1, None])}, days)

    key, used = local.memoize(lambda frame: 1).key, load()
    repr(used), used.describe(), used[used.day > "2020"]
    assert key(load()) == key(used) == key(used.copy()) != key(load("2021"))
    used.index.freq = None
    assert key(used) != key(load())


VALIDATED_PROGRAM = """
import sys, time, shmcache
from pydantic import BaseModel, validate_call
STARTED = time.time()
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2])
class Item(BaseModel):
    n: int = {}
    next: "Item | None" = None
@cache.memoize
@validate_call
def rate(item: Item):
    return item.n
print(rate(dict()), cache.stats()["loads"])
"""


@pytest.mark.slow
def test_processes_share_the_results_of_a_validated_function(tmp_path, instance, prefix):
    """Its validator holds the address of the model, and all variables of the module."""
    for vat, printed in ((7, "7 1\n"), (7, "7 0\n"), (19, "19 1\n")):
        (tmp_path / "app.py").write_text(VALIDATED_PROGRAM.format(vat))
        assert (
            subprocess.check_output([sys.executable, tmp_path / "app.py", instance.url, prefix], text=True)
            == printed
        )


def test_a_named_release_or_a_version_still_heeds_variables(make):
    namespace = {"__name__": "shop", "__file__": "/missing/shop.py"}
    exec("def rate(): return VAT", namespace)
    for rate in (make(release="a").memoize(namespace["rate"]), make().memoize(namespace["rate"], version=1)):
        for namespace["VAT"] in (7, 19):
            assert rate() == namespace["VAT"]


@pytest.mark.parametrize(("alias", "name"), [("current_app", "VAT"), ("app", "vat")])
def test_flasks_configuration_counts(project, alias, name):
    import flask

    project.write(prices=prices(f"from flask import current_app as {alias}", f"{alias}.config[{name!r}]"))
    module = project.start()
    for vat in (7, 19, 7):
        (app := flask.Flask(__name__)).config[name] = vat
        with app.app_context():
            assert module.rate() == module.rate() == vat
    assert module.rate.cache_info().hits >= 3


@pytest.mark.parametrize("version", [None, 1])
def test_another_release_misses_and_a_deletion_reaches_all(make, monkeypatch, tmp_path, version):
    source = tmp_path / "rate"

    def deployed(cache):
        return cache.memoize(key="rate", version=version)(lambda: source.read_text())

    monkeypatch.setenv("SHMCACHE_RELEASE", "b")
    caches = make(release="a"), make(), make(release="b")
    old, new, same = map(deployed, caches)
    for function, rate, found in ((old, "1", "1"), (new, "2", "2"), (same, "3", "2")):
        source.write_text(rate)
        assert function() == found
    assert old() == "3"
    source.write_text("4")
    caches[0].delete("rate")
    assert (new(), old()) == ("4", "4")
    for value in ("plain", [1]):
        caches[1].set("rate", value)
        assert new() == "4"
