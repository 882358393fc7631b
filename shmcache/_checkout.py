"""Lets a Python that starts in a clone use the installed package.

Such a Python finds the clone's `shmcache/` first, which has only the sources of the engine.
"""

import os
import sys
from importlib.machinery import ExtensionFileLoader, PathFinder
from importlib.util import module_from_spec


def _has_engine(directories: list[str]) -> bool:
    engine = PathFinder.find_spec("_engine", directories)
    return engine is not None and isinstance(engine.loader, ExtensionFileLoader)


def use_installed() -> None:
    """Replace the package that is being imported, unless an editable install has given it an engine."""
    if _has_engine([os.path.dirname(__file__)]):
        return
    for directory in sys.path:
        spec = PathFinder.find_spec("shmcache", [directory])
        if spec and spec.loader and _has_engine(spec.submodule_search_locations or []):
            sys.modules["shmcache"] = module_from_spec(spec)
            spec.loader.exec_module(sys.modules["shmcache"])
            return
