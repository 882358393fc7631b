"""The promise of `memoize`: it returns what the undecorated function would, whatever has been edited, and
an unchanged project hits in a new process.

A generated project has one memoized function for each path to a value. After each edit, all functions are
checked. Only a process that was running during the edit, and has not reloaded, may get the old result.

    python -m tests.cache.edit_oracle --edits 120 --seed 84
"""

import argparse
import collections
import contextlib
import hashlib
import itertools
import json
import os
import random
import select
import subprocess
import sys
import tempfile
import time
from base64 import urlsafe_b64encode
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.instance import START_S_MAX, WaitTimeout, running_instance

SETTLE_S = 0.02
"""A file counts as changed under a process if its ctime is within 10 ms of the process's start."""
VALUE = "def value(x):\n    return $\n"
METHOD = "    def value(self):\n        return $\n"
FILES = {
    "helper": VALUE,
    "local_import": "UNUSED = str(0)\nNUMBER = $\n" + VALUE.replace("$", "NUMBER"),
    "annotation": "class Row:\n    rate = $\nclass Page:\n    row: Row\n",
    "import_module": VALUE,
    "registry": "from base import HANDLERS\n" + VALUE + "HANDLERS['plugin'] = value\n",
    "singledispatch": "from base import render\n@render.register(int)\n" + VALUE,
    "subclass": "from base import Base\nclass Child(Base):\n" + METHOD,
    "ignored_argument": "class Service:\n" + METHOD,
    "class_attribute": "class Config:\n    RATE = $\n",
    "distribution": VALUE,
}
"""By path, the source of the module `of_<path>`, with `$` for the value."""
LAZY = ("local_import", "import_module")
INPUTS = ("environ_constant", "environ", "closure_constant", "connection")
UNSHARED = ("connection", "lazy_constant")
"""A new process misses for them."""
MUTABLE = ("script_list", "script_dict", "script_object", "default_key", "closure_dict", "environ")
PATHS = tuple(dict.fromkeys((*FILES, *INPUTS, *MUTABLE, *UNSHARED)))
EDITS = (
    *[("restart", paths) for paths in (*zip(FILES), INPUTS)],
    *[("in place", (path,)) for path in MUTABLE],
    ("before decoration", tuple(FILES)),
    ("before the first call", tuple(FILES)),
    ("before a lazy import", LAZY),
    ("reload", tuple(path for path in FILES if path != "distribution")),
)
"""How a value changes, and the paths to choose from. Each project gets all of them, in random order."""

WARM_UP = "import json, shmcache, sqlite3, sys; shmcache.Cache(sys.argv[1]).memoize(lambda: 0)()"
BASE = """
import dataclasses, functools
HANDLERS = {}
@functools.singledispatch
def render(x): return None
@dataclasses.dataclass(frozen=True)
class Base:
    def total(self): return self.value()
"""
LIBRARY = """
import importlib, os, sys, shmcache, base, chain0, of_annotation, of_class_attribute, of_distribution
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2])
VAT = int(os.environ["VAT"])
@cache.memoize
def helper(x): return x, chain0.value(x)
@cache.memoize
def local_import(x):
    from of_local_import import value
    return x, value(x)
@cache.memoize
def import_module(x): return x, importlib.import_module("of_import_module").value(x)
@cache.memoize
def registry(x): return x, base.HANDLERS["plugin"](x)
@cache.memoize
def singledispatch(x): return x, base.render(x)
@cache.memoize
def subclass(x, item): return x, item.total()
@cache.memoize(ignore=["service"])
def ignored_argument(x, service): return x, service.value()
@cache.memoize
def class_attribute(x): return x, of_class_attribute.Config.RATE
@cache.memoize
def distribution(x): return x, of_distribution.value(x)
@cache.memoize
def environ_constant(x): return x, VAT
@cache.memoize
def lazy_constant(x):
    import lazy_settings
    return x, lazy_settings.VAT
@cache.memoize
def annotation(x): return x, of_annotation.Page.__annotations__["row"].rate
@cache.memoize
def environ(x): return x, int(os.environ["RATE"])
def closures(number, table, database):
    @cache.memoize
    def constant(x): return x, number
    @cache.memoize
    def entry(x): return x, table["rate"]
    @cache.memoize
    def row(x): return x, database.execute("select id from tenant").fetchone()[0]
    return constant, entry, row
"""
SCRIPT = """
import dataclasses, importlib, json, os, sqlite3, sys, of_subclass
import of_annotation, of_class_attribute
import of_distribution, of_helper, of_ignored_argument, of_registry, of_singledispatch
@dataclasses.dataclass
class Options: rate: int
ITEMS, TABLE, RATES, OPTIONS, captured = [0], {"rate": 0}, {"EUR": 0}, Options(0), {"rate": 0}
database = sqlite3.connect(":memory:")
database.execute("create table tenant as select ? as id", [int(sys.argv[4])])
def check(path, x):
    function = globals().get(path) or getattr(library, path)
    more = {"subclass": [of_subclass.Child()], "ignored_argument": [of_ignored_argument.Service()]}
    arguments, hits = [x, *more.get(path, [])], function.cache_info().hits
    return function(*arguments), function.cache_info().hits > hits, function.__wrapped__(*arguments)
def change(path, value):
    if path == "script_list": ITEMS.append(value)
    if path == "script_dict": TABLE["rate"] = value
    if path == "script_object": OPTIONS.rate = value
    if path == "default_key": RATES["EUR"] = value
    if path == "closure_dict": captured["rate"] = value
    if path == "environ": os.environ["RATE"] = str(value)
def reload(path): importlib.reload(importlib.import_module("of_" + path))
print("null", flush=True)
input()
import library
closure_constant, closure_dict, connection = library.closures(int(sys.argv[3]), captured, database)
@library.cache.memoize
def script_list(x): return x, sum(ITEMS)
@library.cache.memoize
def script_dict(x): return x, TABLE["rate"]
@library.cache.memoize
def script_object(x): return x, OPTIONS.rate
@library.cache.memoize
def default_key(x, currency=None): return x, RATES[currency or "EUR"]
print("null", flush=True)
for name, *arguments in map(json.loads, sys.stdin):
    print(json.dumps(globals()[name](*arguments)), flush=True)
"""


@dataclass
class Findings:
    edits: int = 0
    comparisons: int = 0
    expected_hits: int = 0
    stale: collections.Counter = field(default_factory=collections.Counter)
    needless_misses: collections.Counter = field(default_factory=collections.Counter)


class Project:
    """A project's files, and its one running process."""

    def __init__(self, root, command, chance, findings):
        self.code, self.site = root / "project", root / "site-packages"
        self.command, self.chance, self.findings = command, chance, findings
        self.process, self.arguments, self.values = None, [0], {}
        self.code.mkdir()
        sources = {"base": BASE, "library": LIBRARY, "main": SCRIPT}
        sources["lazy_settings"] = "import os\nVAT = int(os.environ['VAT'])\n"
        chain = [*(f"chain{depth}" for depth in range(chance.randint(1, 3))), "of_helper"]
        for name, callee in itertools.pairwise(chain):
            sources[name] = f"import {callee}\n" + VALUE.replace("$", f"{callee}.value(x)")
        for name, source in sources.items():
            (self.code / f"{name}.py").write_text(source)
        for path in (*FILES, *INPUTS):
            self.write(path, chance.randrange(1, 10))

    def write(self, path, value):
        self.values[path], source = value, FILES.get(path, "").replace("$", str(value))
        if path == "distribution":
            (info := self.site / "of_distribution-1.0.dist-info").mkdir(parents=True, exist_ok=True)
            (self.site / "of_distribution.py").write_text(source)
            digest = urlsafe_b64encode(hashlib.sha256(source.encode()).digest()).decode().rstrip("=")
            (info / "METADATA").write_text("Metadata-Version: 2.1\nName: of_distribution\nVersion: 1.0\n")
            (info / "RECORD").write_text(f"of_distribution.py,sha256={digest},{len(source)}\n")
        elif source:
            (self.code / f"of_{path}.py").write_text(source)

    def start(self, *, decorates=True):
        self.close()
        time.sleep(SETTLE_S)
        vat, rate, *words = (str(self.values[path]) for path in INPUTS)
        # Without pytest's variables, the program is a deployment and not a test.
        environment = {"PYTHONPATH": str(self.site), "VAT": vat, "RATE": rate}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process = subprocess.Popen([*self.command, *words], cwd=self.code, env=environment, **pipes)
        self.request()
        if decorates:
            self.request("decorate")

    def close(self):
        if self.process is not None:
            with self.process:
                self.process.kill()

    def request(self, *words):
        if words:
            print(json.dumps(words), file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], START_S_MAX)[0]:
            raise WaitTimeout(f"no reply to {words}")
        line = self.process.stdout.readline()
        assert line, f"the program has exited at {words}"
        return json.loads(line)

    def check(self, paths=PATHS, *, old=None, must_hit=False):
        """`old` is a path and its value before the edit, which this process may still return."""
        calls = list(itertools.product(paths, self.arguments))
        for path, x in self.chance.sample(calls, len(calls)):
            result, is_hit, reference = self.request("check", path, x)
            self.findings.comparisons += 1
            if result != reference and (path, result[1]) != old:
                self.findings.stale[path] += 1
            if must_hit and path not in UNSHARED:
                self.findings.expected_hits += 1
                self.findings.needless_misses.update([] if is_hit else [path])

    def restart(self, *, reruns=False):
        self.start()
        self.check()
        if reruns:
            self.start()
            self.check(must_hit=True)

    def edit(self, how, path):
        self.findings.edits += 1
        old = self.values.get(path)  # One digit: files keep their size, and earlier releases come back.
        new = self.chance.choice([value for value in range(1, 10) if value != old])
        if how == "in place":
            self.request("change", path, new)
            return self.check()
        if how != "restart":
            # The running process misses for a new argument, and so stores a result for later ones to find.
            self.arguments = [0, self.findings.edits]
        if how.startswith("before"):
            self.start(decorates=how != "before decoration")
        if how == "before a lazy import":
            self.check([other for other in PATHS if other not in LAZY])
        # The inputs are independent of the release and of each other, so one restart checks them all.
        for one in INPUTS if path in INPUTS else [path]:
            self.write(one, new if one == path else self.values[one] % 9 + 1)
        if how == "before decoration":
            self.request("decorate")
        if how == "reload":
            self.request("reload", path)
        if how != "restart":
            self.check(old=None if how == "reload" else (path, old))
        self.restart(reruns=how == "before decoration")
        if how == "before a lazy import":
            # The new code's result must not have been stored under the old release.
            self.write(path, old)
            self.restart()


def run(seed, edits, python=sys.executable):
    chance, findings = random.Random(seed), Findings()
    with running_instance(workers=1) as instance:
        # Only libraries get bytecode. Without it, each start would compile them again.
        interpreter = [python, "-X", f"pycache_prefix={instance.folder}/bytecode"]
        subprocess.run([*interpreter, "-c", WARM_UP, instance.url], cwd=instance.folder, env={}, check=True)
        for done in range(0, edits, len(EDITS)):
            command = [*interpreter, "-B", "main.py", instance.url, f"project{done}:"]
            with (
                tempfile.TemporaryDirectory(prefix="shmc-") as root,
                contextlib.closing(Project(Path(root), command, chance, findings)) as project,
            ):
                project.restart(reruns=True)
                for how, paths in chance.sample(EDITS, min(len(EDITS), edits - done)):
                    project.edit(how, chance.choice(paths))
    return findings


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--edits", type=int, default=len(EDITS))
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--python", type=os.path.abspath, default=sys.executable, help="runs the projects")
    given = parser.parse_args()
    found = run(given.seed, given.edits, given.python)
    print(f"{found.edits} edits, {found.comparisons} comparisons, {found.expected_hits} expected hits")
    for title, counts in ("stale results", found.stale), ("needless misses", found.needless_misses):
        print(f"{counts.total()} {title}", *[f"  {n} x {path}" for path, n in counts.most_common()], sep="\n")
    raise SystemExit(bool(found.stale or found.needless_misses))
