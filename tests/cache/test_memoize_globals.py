"""In scripts and notebooks, a memoized function's global variables count by their values."""

import builtins
import contextlib
import logging
import os
import re
import subprocess
import sys
import textwrap
import threading
import types

import pytest
from IPython.core.interactiveshell import InteractiveShell
from traitlets.config import Config

from shmcache.cache.fingerprints import contents
from tests.support.instance import wait_until

IMPORTS = """
import argparse, collections, dataclasses, enum, functools, pathlib, sqlite3, sys, threading, types, typing
import numpy, pandas, pydantic
"""
CLASS = "class Config:\n def __init__(self, rate): self.rate = rate\n def get(self): return self.rate\n"
PARSER = "parser = argparse.ArgumentParser(); parser.add_argument('--rate', type=int)\n"
SETTINGS = {
    "scalar": ("rate = N", "rate"),
    "instance": (CLASS + "config = Config(N)", "config.get()"),
    "slots": ("class C:\n __slots__ = ['rate']\nconfig = C(); config.rate = N", "config.rate"),
    "instance with a lock": (CLASS + "config = Config(N); config.lock = threading.Lock()", "config.get()"),
    "argparse": (PARSER + "args = parser.parse_args(['--rate', str(N)])", "args.rate"),
    "argparse with a file": ("args = argparse.Namespace(rate=N, out=sys.stdout)", "vars(args)['rate']"),
    "dataclass": ("@dataclasses.dataclass\nclass C: rate: int\nconfig = C(N)", "config.rate"),
    "pydantic": ("class C(pydantic.BaseModel): rate: int\nconfig = C(rate=N)", "config.rate"),
    "pydantic default": ("class C(pydantic.BaseModel): rate: int = N", "C().rate"),
    "class attribute": (CLASS + "class C: config = Config(N)", "C.config.get()"),
    "class attribute set later": ("class C: rate = 0\nC.rate = N", "C().rate"),
    "enum": ("Level = enum.Enum('Level', 'A B'); level = Level(N)", "level.value"),
    "path": ("path = pathlib.Path(str(N))", "int(path.name)"),
    "counter": ("counts = collections.Counter(a=N)", "counts['a']"),
    "objects in a list": (CLASS + "configs = [Config(N)]", "configs[0].rate"),
    "array": ("array = numpy.zeros(5000); array[2500] = N", "int(array.sum())"),
    "frame": ("frame = pandas.DataFrame({'a': [N], 'b': ['text']})", "int(frame.a.sum())"),
    "frame.add": ("frame = pandas.DataFrame({'a': [N]})", "int(frame.add(0).a.sum())"),
    "query": ("rate = N", "len(pandas.DataFrame({'a': [1, 2]}).query('a <= @rate'))"),
    "eval": (CLASS + "config = Config(N)", "int(pandas.DataFrame({'a': [1]}).eval('a*@config.rate')[0])"),
    "dict that is also written": ("options = {'rate': N}", "options.setdefault('rate', 0)"),
    "bound method": (CLASS + "get = Config(N).get", "get()"),
    "partial": (CLASS + "get = functools.partial(Config.get, Config(N))", "get()"),
    "closure": (CLASS + "get = (lambda config: lambda: config.rate)(Config(N))", "get()"),
    "helper's default": (CLASS + "def get(config=Config(N)): return config.rate", "get()"),
    "helper's global": (CLASS + "config = Config(N)\ndef get(): return config.rate", "get()"),
    "connection": (
        "db = sqlite3.connect(str(folder / f'{N}.db')); db.execute(f'pragma user_version={N}')",
        "db.execute('pragma user_version').fetchone()[0]",
    ),
}


@pytest.fixture
def kernel(local, tmp_path, monkeypatch):
    """Starts IPython anew, and returns a function that runs cells and returns the last one's value."""
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])
    original = vars(builtins).copy()

    def started():
        InteractiveShell.clear_instance()
        shell = InteractiveShell.instance(config=Config(HistoryManager={"enabled": False}))
        shell.push({"cache": local, "folder": tmp_path})

        def run(*cells):
            for cell in cells:
                (done := shell.run_cell(cell, store_history=True)).raise_error()
            return done.result

        run(IMPORTS)
        return run

    yield started
    InteractiveShell.clear_instance()
    for name in vars(builtins).keys() - original.keys():
        delattr(builtins, name)


@pytest.fixture
def script(local, tmp_path, monkeypatch):
    """Runs a program as `__main__`. Its source is the same each time; `N` comes from the command line."""
    # A new patch would end all results.
    monkeypatch.setattr(sys, "argv", ["", ""])
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])

    def run(program, number=1):
        sys.argv[1] = str(number)
        sys.modules["__main__"] = main = types.ModuleType("__main__")
        vars(main).update(cache=local, folder=tmp_path)
        exec(IMPORTS + "N = int(sys.argv[1])\n" + textwrap.dedent(program), vars(main))
        return main.result

    return run


def function(expression, options=""):
    return f"\n@cache.memoize({options})\ndef f(): return {expression}\n"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", SETTINGS)
def test_a_script_hits_only_with_the_same_values(script, name):
    setup, expression = SETTINGS[name]
    program = setup + function(expression) + "result = f(), f(), f.cache_info().misses"
    first, again, changed = script(program, 1), script(program, 1), script(program, 2)
    assert (first, changed) == ((1, 1, 1), (2, 2, 1))
    assert again == (1, 1, 0) or name == "connection"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("options", ["", "version=1", "key='k'"])
def test_a_notebook_notices_each_edited_cell(kernel, options):
    run = kernel()
    for name, (setup, expression) in SETTINGS.items():
        if options and name not in ("scalar", "instance", "frame"):
            continue
        run(re.sub(r"\bN\b", "1", setup))
        assert run(function(expression, options), "f()", "f(), f.cache_info().hits") == (1, 1), name
        assert run("N = 2", setup, "f()") == 2, name


def test_a_kernel_that_was_started_by_a_command_reads_its_cells(kernel, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["-c"])
    monkeypatch.setattr(sys, "orig_argv", ["python", "-c", "import IPython; IPython.start_kernel()"])
    run, (setup, expression) = kernel(), SETTINGS["pydantic default"]
    assert run("N = 1", setup, function(expression), "f()") == 1
    assert run("N = 2", setup, "f()") == 2


def test_a_notebook_notices_changes_in_place_and_in_loops(kernel):
    run = kernel()
    run(CLASS, "config = Config(1); frame = pandas.DataFrame({'a': [10]}); factor = 1")
    assert run(function("factor * (config.rate + int(frame.a.sum()))"), "f()") == 11
    assert run("frame.loc[0, 'a'] = 20", "f()") == 21
    assert run("seen = []\nfor factor in (2, 3): seen.append(f())\nseen") == [42, 63]
    assert run("seen = []\nfor config.rate in (2, 3): seen.append(f())\nseen") == [66, 69]


def test_a_loop_may_add_an_attribute_to_a_class(script):
    program = "class B: rate = 1\nclass C(B): pass" + function("C.rate") + "result = [f()]\n"
    assert script(program + "for C.rate in (2, 3): result.append(f())") == [1, 2, 3]


def test_a_long_list_of_numbers_counts_by_each_item(script):
    program = "data = [0] * 300_000" + function("data[7]") + "result = [f()]\n"
    assert script(program + "for data[7] in (2, 0): result.append(f())") == [0, 2, 0]


def test_a_class_in_another_cell_counts_only_if_an_ignored_argument_may_have_it(kernel):
    run, service = kernel(), "class Service:\n def get(self): return {}"
    run("D = {'a': 1}" + function("D.get('a')") + "@cache.memoize(ignore=['s'])\ndef g(s): return s.get()")
    found = [run(service.format(number), "f(), g(Service()), f.cache_info().misses") for number in (1, 2)]
    assert found == [(1, 1, 1), (1, 2, 1)]


def test_a_loop_may_assign_the_items_of_a_dict(script):
    program = "params = {'a': 0, 'b': 1}" + function("sum(dict(**params).values())")
    program += "result = [(f(), f()) for params['a'] in (1, 2)], f.cache_info().hits"
    assert script(program) == ([(2, 2), (3, 3)], 2)


def test_a_query_reads_a_parameter_before_a_global(kernel):
    run = kernel()
    run("frame = pandas.DataFrame({'a': [1, 2]}); limit = 0")
    run("@cache.memoize\ndef f(limit): return len(frame.query('a <= @limit'))", "f(1)")
    assert run("limit = 2", "f(1), f.cache_info().hits") == (1, 1)


def test_filtering_a_frame_does_not_change_its_fingerprint(kernel):
    run = kernel()
    run("times = pandas.date_range('2024', periods=2, tz='UTC')")
    run("frame = pandas.DataFrame({'a': [1, 2], 'nullable': pandas.array([1, None]), 'time': times})")
    run(function("len(frame[frame.a > 1])"), "f()")
    assert run("f(), f.cache_info().hits") == (1, 1)


def test_the_globals_of_arguments_and_loaders_count(kernel):
    run = kernel()
    run(
        CLASS,
        "config = Config(1)\ndef get(): return config.rate\nclass Model:\n def get(self): return config.rate",
    )
    run("def load(ids): return [config.rate for _ in ids]")
    run("@cache.memoize\ndef call(get): return get()\n@cache.memoize\ndef use(model): return model.get()")
    results = "call(get), use(Model()), cache.get_or_compute_many([0], load)[0]"
    assert [run(results), run("config.rate = 2", results)] == [(1, 1, 1), (2, 2, 2)]


def test_a_notebook_can_free_a_deleted_variable(kernel):
    run = kernel()
    run("import weakref; array = numpy.ones(3); alive = weakref.ref(array)", function("array.size"), "f()")
    assert run("del array\nalive() is None")


def test_logs_counters_and_ignored_variables_do_not_count(script):
    program = """
        import time
        from random import randint, random
        log, stats, total = [], types.SimpleNamespace(calls=0), 0
        started = time.time()
        @cache.memoize(ignore=["started"])
        def f(x):
            global total
            log.append(x)
            stats.calls += 1
            total += 1
            return x, started, random(), randint(0, 9)
        result = [f(x) for x in (1, 2, 1, 2)], total
    """
    (first, calls), again = script(program, 1), script(program, 2)
    assert (first[:2], calls, again) == (first[2:], 2, (first, 0))


def test_a_script_s_list_counts_at_every_call(script):
    program = "rows = [1]" + function("sum(rows)") + "first = f()\nrows.append(N)\nresult = first, f()"
    assert [script(program, 1), script(program, 2)] == [(1, 2), (1, 3)]


def test_a_recursive_function_may_log_its_calls(script):
    program = "log = []\n@cache.memoize\ndef fib(n):\n log.append(n)\n"
    program += " return n if n < 2 else fib(n - 1) + fib(n - 2)\n"
    assert script(program + "result = fib(20), fib(20), len(log)") == (6765, 6765, 21)


def test_a_large_variable_hides_no_other_and_counts_again_when_it_has_shrunk(script, monkeypatch):
    monkeypatch.setattr(contents, "FINGERPRINT_OBJECTS_MAX", 10)
    program = "data, params = [[[0]] for _ in range(9)], {'k': 1}" + function("len(data) * params['k']")
    assert script(program + "first = f()\nparams['k'] = 2\nresult = first, f()") == (9, 18)
    program = "data = [1] * 11" + function("sum(data)") + "result = [f()]\n"
    assert script(program + "for data[:] in ([1], [2]): result.append(f())") == [11, 1, 2]


CONFIGURED = {
    "Flask": "import flask\napp = flask.Flask('shop')\napp.config['VAT'] = N\n"
    "def f(): return app.config['VAT']",
    "constant key": "D, K = {'a': {'b': N}}, 'a'\ndef f(): return D[K]['b']",
    "method": CLASS + "config = Config(N)\ndef f(): return config.get()",
    "argument": CLASS + "config = Config(N)\ndef f(): return (lambda one: one.rate)(config)",
    "slots": "class C: __slots__ = ['rate', 'unset']\nc = C(); c.rate = N\ndef f(): return c.rate",
    "inherited slot": "class B: __slots__ = ['rate']\nclass C(B): pass\nc = C(); c.rate = N\n"
    "def f(): return c.rate",
    "read-only dict": "import types\nC = types.MappingProxyType({'rate': N})\ndef f(): return C['rate']",
    "item of a local": "C = {'rate': N}\ndef f():\n out = {'rate': 0}\n out['rate'] += C['rate']\n"
    " return out['rate']",
    "attribute of a local": CLASS + "c = Config(N)\ndef f():\n out = Config(0)\n out.rate += c.get()\n"
    " return out.rate",
    "attribute of a dict": "class C(dict): __getattr__ = dict.get\nc = C(rate=N)\ndef f(): return c.rate",
    "default of a context": "import contextvars\nt = contextvars.ContextVar('t', default=N)\n"
    "def f(): return t.get()",
    "beside a counter": "C = {'rate': N, 'calls': 0}\ndef f():\n C['calls'] += 1\n return C['rate']",
    "slots of self": "class C:\n __slots__ = ['rate']\n def get(self): return self.rate\n"
    "c = C(); c.rate = N\ndef f(): return c.get()",
}


def module_function(cache, source, number):
    namespace = {"__name__": "shop", "__file__": "/missing/shop.py", "N": number}
    exec(source, namespace)
    return cache.memoize(namespace["f"])


@pytest.mark.parametrize("name", CONFIGURED)
def test_the_named_configuration_of_a_module_counts(local, name):
    functions = [module_function(local, CONFIGURED[name], number) for number in (1, 1, 2)]
    assert [(f(), f.cache_info().hits) for f in functions] == [(1, 0), (1, 1), (2, 0)]


LIMITER = """
from time import monotonic
class Limiter:
    next = last = 0
    def wait(self, gap):
        now = monotonic()
        self.tokens = now - self.next + self.tokens
        self.next = monotonic() + gap
    def observe(self, seconds): self.last = seconds
limiter = Limiter()
limiter.tokens = 0
def request(number): limiter.wait(number); limiter.observe(number)
def f(): request(0)
"""


def test_other_code_may_use_the_function_s_rate_limiter_and_timer(local):
    f = module_function(local, LIMITER, 0)
    for number in range(3):
        f.__wrapped__.__globals__["request"](number)
        f()
    assert f.cache_info().hits == 2


def test_a_module_s_setting_counts_although_the_function_can_reach_its_setter(local):
    setter = "def configure(value):\n global rate\n number = int(value)\n rate = number\n"
    f = module_function(local, f"rate = None\n{setter}def f():\n rate or configure(N)\n return rate", 1)
    assert (f(), f()) == (1, 1)
    f.__wrapped__.__globals__["configure"](2)
    assert (f(), f(), f.cache_info().misses) == (2, 2, 2)


def test_the_counters_and_times_that_a_module_keeps_do_not_count(local):
    source = "last, STATS = N, {'calls': N}\ndef f():\n global last\n last = last + 1\n STATS['calls'] += 1"
    source += (
        "\n api.call('a')\nclass Api:\n def call(self, url):\n  self.counts[url] += 1\n  self.at = clock()\n"
    )
    source += "api, clock = Api(), int\napi.counts, api.at = {'a': N}, N"
    functions = [module_function(local, source, number) for number in (1, 5)]
    assert [(f(), f.cache_info().hits) for f in functions] == [(None, 0), (None, 1)]


VARIABLE = "import contextvars\nt = contextvars.ContextVar('t')"
CONTEXTS = {
    "variable": (VARIABLE, "t.set(@)", "t.get()"),
    "object": (
        CLASS + VARIABLE,
        "t.set(Config(@))",
        "t.get().rate",
    ),
    "method": (CLASS + VARIABLE, "t.set(Config(Config(@)))", "t.get().get().get()"),
    "class": (VARIABLE, "t.set(type('T', (), {'id': @}))", "t.get().id"),
    "backend": (VARIABLE, "t.set(type(repr(@), (), {'get': lambda _: @})())", "t.get().get()"),
    "stack": (VARIABLE, "t.set([{'user': {'org': @}}])", "t.get()[-1]['user']['org']"),
    "proxy": (
        CLASS + VARIABLE + "\nfrom werkzeug.local import LocalProxy\ntenant = LocalProxy(t)",
        "t.set(Config(@))",
        "tenant.get()",
    ),
    "thread": ("import threading\nt = threading.local()", "t.rate = @", "getattr(t, 'rate', None)"),
    "attribute": (CLASS + "import threading\nt = Config(threading.local())", "t.rate.id = @", "t.get().id"),
    "asgiref": ("from asgiref.local import Local\nt = Local()", "t.rate = @", "t.rate"),
    "flask": ("from flask import Flask, g\napp = Flask('a')", "g.rate = @", "g.rate"),
}


@pytest.mark.parametrize("name", CONTEXTS)
def test_each_request_gets_the_result_for_its_own_context(local, name):
    setup, assignment, expression = CONTEXTS[name]
    source = f"{setup}\ndef enter(value): {assignment.replace('@', 'value')}\ndef f(): return {expression}"
    f, results = module_function(local, source, 0), []
    namespace = f.__wrapped__.__globals__

    def request(tenant):
        with namespace["app"].app_context() if name == "flask" else contextlib.nullcontext():
            namespace["enter"](tenant)
            results.append((f(), f()))

    for tenant in (1, "1", 2, 1):
        (thread := threading.Thread(target=request, args=[tenant])).start()
        thread.join()
    assert results == [(1, 1), ("1", "1"), (2, 2), (1, 1)] and f.cache_info().hits >= 4


def test_the_named_parts_of_flask_s_request_count(local):
    import flask

    f, app = (
        module_function(local, "from flask import request\ndef f(): return request.args['u']", 0),
        flask.Flask("a"),
    )
    for number, user in enumerate("aab"):
        with app.test_request_context(f"/{number}?u={user}"):
            assert f() == user
    assert f.cache_info().hits == 1


NESTED = "config = types.SimpleNamespace(model={'rate': 1})"
IN_PLACE = {
    "method": (CLASS + "config = Config(1)", "config.get()", "config.rate = 2"),
    "setter": (
        CLASS + " def set(self, rate): self.rate = rate\nconfig = Config(1)",
        "config.get()",
        "config.set(2)",
    ),
    "helper": (CLASS + "config = Config(1)\ndef get(one): return one.rate", "get(config)", "config.rate = 2"),
    "replaced": (CLASS + "config = Config(1)", "config.get()", "Config.get = lambda _: 2"),
    "copied": (CLASS + "config = Config(1)", "Config(config.rate).get()", "config.rate = 2"),
    "dict": ("config = {'rate': 1}", "config['rate']", "config['rate'] = 2"),
    "nested": (NESTED, "config.model.get('rate')", "config.model.update(rate=2)"),
    "array": ("config = numpy.ones(1)", "int(config[0])", "config[0] = 2"),
    "subscript": ("config = {'EUR': 1}", "config[None or 'EUR']", "config['EUR'] = 2"),
    "unpacked": ("config = {'start': 1}", "sum([], **config)", "config['start'] = 2"),
}


@pytest.mark.parametrize("name", IN_PLACE)
def test_a_script_notices_a_setting_that_changes_in_place(script, name):
    setup, expression, change = IN_PLACE[name]
    program = f"{setup}{function(expression)}first = f(), f()\n{change}\n"
    assert script(program + "result = *first, f(), f(), f.cache_info().misses") == (1, 1, 2, 2, 2)


API = """
class Api:
    def __init__(self): self.calls, self.log, self.rate, self.db, self.counts = 0, [], 1, None, {'all': 0}
    def _note(self, x): self.calls += 1; self.log.append(x)
    def fetch(self, x): self._note(x); return x * self.rate
    def open(self): self.db = self.db or sqlite3.connect(':memory:')
    def count(self, name): self.counts[name] += 1
api = Api()
state = types.SimpleNamespace(inner=types.SimpleNamespace(calls=0), counts={'all': 0})
"""


@pytest.mark.parametrize(
    "body",
    [
        "api.fetch(x); return api.calls",
        "api.open(); return api.db.total_changes",
        "api.count('all')",
        "state.inner.calls += 1; return state.inner.calls",
        "state.counts['all'] += 1",
    ],
)
def test_what_the_function_itself_changes_invalidates_nothing(script, body):
    program = f"{API}@cache.memoize\ndef f(x): {body}\nfor x in (1, 2, 1, 2): f(x)\n"
    assert script(program + "result = f.cache_info().misses") == 2


@pytest.mark.parametrize("name", sorted(IN_PLACE.keys() - {"array", "nested", "replaced"}))
def test_another_task_s_change_during_a_load_counts(script, name):
    setup, expression, change = IN_PLACE[name]
    program = f"""import asyncio\n{setup}\ncalls = []
@cache.memoize
async def f(x):
    calls.append(x)
    rows = []
    rows.append({expression})
    await asyncio.sleep(0)
    return rows[0]
async def main():
    first, task = await f(0), asyncio.create_task(f(1))
    while len(calls) < 2: await asyncio.sleep(0)
    {change}
    return first, await task, await f(0), await f(1)
result = asyncio.run(main())
"""
    assert script(program) == (1, 1, 2, 2)


def test_a_notebook_hits_although_a_client_counts_its_calls(kernel):
    run = kernel()
    run(API, function("api.fetch(3), api.calls"))
    assert [run("f()"), run("f()"), run("api.rate = 2", "f()"), run("f()")] == [(3, 1)] * 2 + [(6, 2)] * 2


def test_a_spawned_worker_shares_the_results_of_a_function_that_logs(local):
    def misses(name):
        namespace = {"__name__": name, "cache": local, "log": logging.getLogger(name)}
        exec(function("log.debug('x')"), namespace)
        return namespace["f"]() or namespace["f"].cache_info().misses

    assert [misses("__main__"), misses("__mp_main__")] == [1, 0]


def test_the_command_line_counts_where_it_is_read(script):
    program = function("int(sys.argv[1])") + "result = f()"
    assert [script(program, 1), script(program, 2)] == [1, 2]


def test_a_variable_that_main_assigns_counts(script):
    program = (
        function("args.rate") + "def main():\n global args\n args = argparse.Namespace(rate=N)\n return f()"
    )
    assert [script(program + "\nresult = main()", number) for number in (1, 2)] == [1, 2]


def test_a_variable_that_is_too_large_is_not_shared(script, monkeypatch, caplog):
    monkeypatch.setattr(contents, "FINGERPRINT_BYTES_MAX", 100)
    program = (
        "large = numpy.full(100, N)" + function("int(large[0])") + "result = f(), f(), f.cache_info().hits"
    )
    with caplog.at_level(logging.WARNING, "shmcache"):
        assert [script(program, 1), script(program, 2)] == [(1, 1, 1), (2, 2, 1)]
    assert caplog.text.count("the contents of large cannot be read") == 1


def test_a_background_refresh_is_not_stored_under_earlier_values(local):
    # The objects of a module do not count.
    (events := types.ModuleType("events")).go = go = threading.Event()
    namespace = {"__name__": "__main__", "cache": local, "events": events, "rate": 1}
    exec(
        function("events.go.wait(30) and rate", "0.001, stale=60, background=True, key='k'"),
        namespace,
    )
    go.set()
    assert namespace["f"]() == 1
    wait_until(lambda: local.get("k") is None)
    go.clear()
    assert namespace["f"]() == 1
    namespace["rate"] = 2
    go.set()
    local.close()
    namespace["rate"] = 1
    assert namespace["f"]() == 1


@pytest.mark.slow
@pytest.mark.needs_server
def test_a_restarted_jupyter_kernel_hits_only_with_the_same_values(instance, prefix, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    monkeypatch.setenv("JUPYTER_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("JUPYTER_PLATFORM_DIRS", "1")
    from jupyter_client.manager import KernelManager

    def run_all(numbers):
        cells = [f"{IMPORTS}\nimport shmcache; folder = pathlib.Path({str(tmp_path)!r})"]
        cells += [f"cache = shmcache.Cache({instance.url!r}, prefix={prefix!r}, timeout=30); seen = []"]
        for at, (setup, expression) in enumerate(SETTINGS.values()):
            cells += [
                f"N = {numbers[at]}",
                setup,
                function(expression, f"key='{at}'"),
                "seen.append((f(), f.cache_info().hits))",
            ]
        manager = KernelManager(transport="ipc", ip=str(tmp_path / "k"))
        manager.start_kernel(stderr=subprocess.DEVNULL)
        client = manager.client()
        try:
            client.start_channels()
            client.wait_for_ready(60)
            for cell in cells:
                reply = client.execute(cell, user_expressions={"seen": "seen"}, reply=True, timeout=60)[
                    "content"
                ]
                assert reply["status"] == "ok", reply
            return dict(
                zip(SETTINGS, eval(reply["user_expressions"]["seen"]["data"]["text/plain"]), strict=True)
            )
        finally:
            client.stop_channels()
            manager.shutdown_kernel(now=True)

    assert run_all([1] * len(SETTINGS)) == dict.fromkeys(SETTINGS, (1, 0))
    changed = {"instance", "connection"}
    expected = {name: (2, 0) if name in changed else (1, 1) for name in SETTINGS}
    # A file cannot be read, so the result has ended with its kernel.
    expected["argparse with a file"] = 1, 0
    assert run_all([number for number, _ in expected.values()]) == expected


def test_autoreload_of_a_helper_is_a_miss(kernel, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "reloaded_user.py").write_text(
        "import __main__\nfrom reloaded_helper import vat\n"
        "@__main__.cache.memoize\ndef rate(): return vat()\n"
    )
    (helper := tmp_path / "reloaded_helper.py").write_text("def vat():\n    return 7\n")
    run = kernel()
    try:
        assert (
            run("%load_ext autoreload", "%autoreload 2", "import reloaded_user", "reloaded_user.rate()") == 7
        )
        helper.write_text("def vat():\n    return 19\n")
        os.utime(helper, (later := helper.stat().st_mtime + 5, later))
        assert run("reloaded_user.rate()") == 19
    finally:
        run("%autoreload 0")
        for name in ("reloaded_user", "reloaded_helper"):
            sys.modules.pop(name, None)
