"""Finds the running test, mocks, and the patches of `unittest.mock` and pytest.

Neither library lists its active patches, so their patchers are found through the garbage collector.
"""

import gc
import os
import sys
import weakref
from collections.abc import Iterator
from types import FunctionType
from typing import Any, Final

_MOCK_MODULES: Final = ("unittest.mock", "mock.mock")
_MONKEYPATCH_MODULE: Final = "_pytest.monkeypatch"
_CLASSES: Final = ("NonCallableMock", "_patch", "_patch_dict")
_YOUNG_GENERATIONS: Final = (0, 1)
_COUNTS_INSTANCES: Final = "t" not in sys.abiflags
"""In a free-threaded build, the reference count of a class leaves out its objects, even with the GIL on."""
_TEST_VARIABLE: Final = "PYTEST_CURRENT_TEST"


def has_mock_library() -> bool:
    return _MOCK_MODULES[0] in sys.modules or _MOCK_MODULES[1] in sys.modules


def has_test_runner() -> bool:
    """Whether pytest is loaded, or a runner of unittest or Django has started."""
    return _MONKEYPATCH_MODULE in sys.modules or bool(
        getattr(sys.modules.get("unittest.signals"), "_results", ())
    )


def running_test() -> str:
    """Empty between tests, and in the programs that a test starts."""
    if _MONKEYPATCH_MODULE in sys.modules and (test := os.environ.get(_TEST_VARIABLE)):
        return test.rpartition(" ")[0]
    results = getattr(sys.modules.get("unittest.signals"), "_results", ())
    return " ".join(str(result.testsRun) for result in list(results))


def is_mock(value: object) -> bool:
    """Also true for the function that `autospec` makes. It asks the object nothing."""
    if type(value) is FunctionType:
        value = vars(value).get("mock")
    for module in _MOCK_MODULES:
        if issubclass(type(value), getattr(sys.modules.get(module), "NonCallableMock", ())):
            return True
    return False


class _Instances:
    """The live objects of a class. Each holds a reference to the class, so its count reveals new ones."""

    def __init__(self, kind: type) -> None:
        self._kind = kind
        self._known: list[weakref.ref[Any]] = []
        self._other_references = -1

    def __call__(self) -> list[Any]:
        found = [one for reference in self._known if (one := reference()) is not None]
        if not self._is_all(found):
            # A search of the whole heap takes tens of milliseconds.
            for generation in _YOUNG_GENERATIONS if _COUNTS_INSTANCES else ():
                found = self._among(found + gc.get_objects(generation))
            if not self._is_all(found):
                found = self._among(gc.get_referrers(self._kind))
                self._other_references = sys.getrefcount(self._kind) - len(found)
            self._known = list(map(weakref.ref, found))
        return found

    def _is_all(self, found: list[Any]) -> bool:
        return _COUNTS_INSTANCES and sys.getrefcount(self._kind) - len(found) == self._other_references

    def _among(self, objects: list[Any]) -> list[Any]:
        return list({id(one): one for one in objects if type(one) is self._kind}.values())


_instances: dict[type, _Instances] = {}


def _patchers(module: str, name: str) -> list[Any]:
    if (kind := getattr(sys.modules.get(module), name, None)) is None:
        return []
    if kind not in _instances:
        _instances[kind] = _Instances(kind)
    return _instances[kind]()


def _has_objects(kind: type) -> bool:
    """Each mock has a subclass of its own, with the name of its class."""
    subclasses: list[type] = kind.__subclasses__()
    return any(one.__name__ == kind.__name__ or _has_objects(one) for one in subclasses)


class _Usage:
    """Some libraries import `unittest.mock` in production. Hits there must not pay for a search."""

    def __init__(self) -> None:
        self._is_used = False
        self._kinds: list[type] = []
        self._references = self._modules = -1

    def is_used(self, may_search: bool = False) -> bool:
        """Whether this process runs tests, or has had a mock or a patcher. `may_search`: this is no hit."""
        if self._is_used:
            return True
        if may_search and not _COUNTS_INSTANCES:
            self._modules = -1
        if self._modules == len(sys.modules) and self._references == sum(map(sys.getrefcount, self._kinds)):
            return False
        self._modules = len(sys.modules)
        found = {
            (module, name): getattr(sys.modules.get(module), name, None)
            for module in _MOCK_MODULES
            for name in _CLASSES
        }
        self._is_used = has_test_runner() or any(
            _has_objects(kind) if name == "NonCallableMock" else _patchers(module, name)
            for (module, name), kind in found.items()
            if kind
        )
        self._kinds = [kind for kind in found.values() if kind]
        del found
        self._references = sum(map(sys.getrefcount, self._kinds))
        return self._is_used


may_have_doubles: Final = _Usage().is_used


def _differ(one: object, other: object) -> bool:
    """A mapping may return a new str each time."""
    return one != other if type(one) is type(other) is str else one is not other


def _is_active(patcher: Any) -> bool:
    """`patch.dict` keeps the original items after its end, so only a difference shows that it is active."""
    original, mapping = getattr(patcher, "_original", None), getattr(patcher, "in_dict", None)
    if original is None or mapping is None or not hasattr(mapping, "get"):
        return False
    if patcher.clear and len(mapping) * 2 < len(original):
        return True
    # A patch without values only restores what its block changes.
    # pytest changes its own variable in each phase of a test.
    names = patcher.values or (() if patcher.clear else {*original, *mapping})
    return any(_differ(mapping.get(name), original.get(name)) for name in names if name != _TEST_VARIABLE)


def active_patches() -> Iterator[object]:
    """For each, an object that only this activation of the patch has."""
    for module in _MOCK_MODULES:
        yield from filter(None, (vars(one).get("_exit_stack") for one in _patchers(module, "_patch")))
        yield from (one._original for one in _patchers(module, "_patch_dict") if _is_active(one))
    for patcher in _patchers(_MONKEYPATCH_MODULE, "MonkeyPatch"):
        # pytest patches its own classes for the whole run.
        yield from (one for one in getattr(patcher, "_setattr", ()) if not _is_of_pytest(one[0]))
        yield from getattr(patcher, "_setitem", ())


def _is_of_pytest(target: object) -> bool:
    return issubclass(type(target), type) and str(target.__module__).startswith("_pytest")
