"""Imports create many objects and almost no garbage, so collections during them only delay a start."""

import gc
import importlib
from types import ModuleType


def import_without_gc(name: str) -> ModuleType:
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return importlib.import_module(name)
    finally:
        if was_enabled:
            gc.enable()
