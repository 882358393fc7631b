"""docs/reference/python-api.md is current, and what it says about asyncio and exceptions is true."""

import inspect
import re
import runpy
from pathlib import Path

import pytest

import shmcache
from shmcache import aio, errors
from shmcache.cache import holds
from shmcache.client import lock
from shmcache.client.pubsub import pubsub

ROOT = Path(__file__).resolve().parents[1]
GENERATOR = runpy.run_path(str(ROOT / "scripts/python_api.py"))
PAGE = (ROOT / "docs/reference/python-api.md").read_text()


def public_methods(kind):
    """By their own names, so that an alias counts once."""
    found = (inspect.getattr_static(kind, name) for name in dir(kind) if not name.startswith("_"))
    return {method.__name__: method for method in found if inspect.isfunction(method)}


def test_the_page_is_current():
    assert GENERATOR["page"]() == PAGE, "run: python scripts/python_api.py > docs/reference/python-api.md"


@pytest.mark.parametrize("kind", [shmcache.Cache, shmcache.Client, shmcache.Pipeline])
def test_the_page_has_every_public_method(kind):
    """Also after a new group of commands is mixed into the client."""
    assert not public_methods(kind).keys() - set(re.findall(r"^(?:\| `)?(\w+)\(", PAGE, re.MULTILINE))


@pytest.mark.parametrize(
    ("sync", "awaited"),
    [
        (shmcache.Cache, aio.Cache),
        (shmcache.Client, aio.Client),
        (shmcache.Pipeline, aio.Pipeline),
        (pubsub.PubSub, aio.PubSub),
        (lock.Lock, lock.AsyncLock),
        (holds.BlockingLock, holds.AsyncLock),
    ],
)
def test_asyncio_has_the_same_methods_and_arguments(sync, awaited):
    """The page lists them only once."""

    def arguments(kind):
        return {
            name: [(each.name, each.kind) for each in inspect.signature(method).parameters.values()]
            for name, method in public_methods(kind).items()
            if name not in ("run_in_thread", "run", "connect")
        }

    assert arguments(awaited) == arguments(sync)


def test_the_tree_in_the_module_docstring_has_every_exception():
    classes = {name for name, kind in vars(errors).items() if isinstance(kind, type)} - {"Any"}
    assert set(re.findall(r"── (\w+)", errors.__doc__)) == classes - {"ShmcacheError"}
