"""The Python names, commands and options that the previous release's user docs show still exist.

A line of `names.txt` has a name, the arguments that may be passed by position, and after `*` those that need
a keyword. `_` stands for an argument that takes no keyword. `options.txt` has a command or a table of the
configuration file, and its options.
"""

import inspect
import pkgutil
import re
import runpy
from functools import reduce

from shmcache.cache.memoize import CacheInfo
from shmcache.redis import LocalReads
from tests.support.checkout import ROOT

RECORDED = ROOT / "tests/fixtures/releases"
API_PAGE = runpy.run_path(str(ROOT / "scripts/python_api.py"))
RETURNED = API_PAGE | {"CacheInfo": CacheInfo, "LocalReads": LocalReads}
"""The docs name some classes without a module, because programs only receive their instances."""


def resolve(name):
    """Return the object, or None for an attribute that only instances have."""
    path, _, last = name.rpartition(".")
    if not path:
        return RETURNED[last]
    first, *rest = path.split(".")
    owner = pkgutil.resolve_name(path) if first == "shmcache" else reduce(getattr, rest, RETURNED[first])
    for kind in getattr(owner, "__mro__", ()):
        if last in (*vars(kind).get("__static_attributes__", ()), *getattr(kind, "__match_args__", ())):
            return getattr(owner, last, None)
    return getattr(owner, last)


def fault_of(line):
    head, _, tail = line.partition(" * ")
    name, *positional = head.split()
    try:
        found = resolve(name)
        if positional or tail:
            function = found.__init__ if inspect.isclass(found) else found
            signature = inspect.Signature(API_PAGE["parameters"](function))
            for argument, word in signature.bind_partial(*positional).arguments.items():
                assert word in (argument, "_") or isinstance(word, tuple), "another order"
            signature.bind_partial(**dict.fromkeys({*positional, *tail.split()} - {"_"}))
    except (AssertionError, AttributeError, ImportError, KeyError, TypeError) as error:
        return f"{line}: {error!r}"
    return None


def test_python_names_and_arguments_stay():
    lines = (RECORDED / "names.txt").read_text().splitlines()
    assert "shmcache.Cache.get key default" in lines
    assert list(filter(None, map(fault_of, lines))) == []


def test_the_check_notices_a_lost_name_or_argument():
    lost = "shmcache.Cache.lost", "shmcache.lost.Cache", "shmcache.Cache.get * lost"
    assert all(map(fault_of, [*lost, "shmcache.Cache.get default key"]))


def documented_options():
    """Both pages are generated from the code, and other tests check that they are current."""
    found = {}
    for page in ("cli.md", "configuration.md"):
        for section in re.split(r"^#+ ", (ROOT / "docs/reference" / page).read_text(), flags=re.MULTILINE):
            title, _, body = section.partition("\n")
            if title.startswith(("shmcache ", "[")):
                cells = re.findall(r"^(?:\| (`.*?`) \||\[Shared options\](.*))", body, re.MULTILINE)
                found[title] = set(re.findall(r"`(--?[\w-]+)", " ".join(map("".join, cells))))
    return found


def test_commands_and_options_stay():
    lines = (line.partition(":") for line in (RECORDED / "options.txt").read_text().splitlines())
    recorded, present = {title: set(options.split()) for title, _, options in lines}, documented_options()
    assert "--raw" in recorded["shmcache get"] and "--memory" in recorded["[memory]"]
    assert {
        title: recorded[title] & options for title, options in present.items() if title in recorded
    } == recorded
