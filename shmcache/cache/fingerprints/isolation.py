"""Keeps results that were computed with a test double away from other processes and from later tests.

Such a result has a key that only this process uses, and a fingerprint that ends with the double.
"""

import os
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from .contents import SCALARS, namespace_of
from .doubles import EVERYTHING, Patch, active_patches, is_mock
from .reach import Reach, reach_of
from .sources import is_application, is_test
from .watches import Watch, expire_all, steps_of

_SUFFIX = f"~mock.{os.urandom(6).hex()}"
_isolated: set[bytes] = set()
"""The full names of the keys that have a private twin."""


def private_key(key: str, name: bytes) -> str:
    """`name`: the key with its prefix."""
    _isolated.add(name)
    return key + _SUFFIX


def shared_key(key: str) -> str:
    return key.removesuffix(_SUFFIX)


def private_twins(names: Sequence[bytes]) -> list[bytes]:
    """A deletion by the code under test has to reach them too."""
    return [name + _SUFFIX.encode() for name in names if name in _isolated] if _isolated else []


def _parts(value: object) -> Iterable[object]:
    """An argument and what it holds directly, such as `self.session`."""
    yield value
    if type(value) in (tuple, list, dict):
        yield from list(value.values() if isinstance(value, dict) else value)[:16]  # type: ignore[call-overload]
    else:
        for variables, _ in list(steps_of({"value": value}, ("value", "")))[1:]:
            yield from list(variables.values())


def _is_in(patch: Patch, reach: Reach) -> bool:
    """By name, because most objects are known only when the code runs. A library's code is not followed, so
    any patch of a library that the code uses counts.
    """
    if patch.name is EVERYTHING or (isinstance(patch.name, str) and patch.name in reach.words):
        return True
    if patch.mapping is not None and patch.mapping is not os.environ:
        return any(variables.get(name) is patch.mapping for variables, name in reach.places)
    if patch.package not in reach.packages or patch.package in sys.stdlib_module_names:
        return False
    module = sys.modules.get(patch.package)
    return module is not None and not is_application(vars(module))


class Doubles:
    """The test doubles that the calls of one memoized function can reach."""

    def __init__(
        self, package: str, captured: Sequence[object], is_tested: bool, omits_arguments: bool
    ) -> None:
        """`is_tested`: the function is under test, not part of one, so an object of a test's class is a fake.
        `omits_arguments`: its keys may leave out an argument.
        """
        self._package, self._is_tested, self._omits_arguments = package, is_tested, omits_arguments
        self._has_captured = any(map(self._is_double, captured))
        self._mocks: tuple[Reach | None, Watch, list[object]] = None, Watch(), []
        self._marks: list[object] = []
        self._salt = os.urandom(8).hex()

    def _is_double(self, value: object) -> bool:
        for part in _parts(value):
            if type(part) not in SCALARS and (is_mock(part) or (self._is_tested and is_test(type(part)))):
                return True
        return False

    def _mocks_in(self, reach: Reach) -> list[object]:
        """Also those that were assigned without a patcher."""
        known, watch, mocks = self._mocks
        if known is not reach or not watch.is_current():
            watch = Watch()
            for variables, name in reach.places:
                watch.add(variables, name)
            mocks = [value for *_, value in watch.bindings if is_mock(value)]
            self._mocks = reach, watch, mocks
        return mocks

    def salt(self, reach: Reach, arguments: Sequence[Any]) -> str:
        """Empty without a double. It changes when a patch begins or ends."""
        marks = self._mocks_in(reach)
        objects = [one for one in arguments if type(one) not in SCALARS]
        if patches := list(active_patches()):
            kinds = {one if issubclass(type(one), type) else type(one) for one in objects}
            own = [kind for kind in kinds if is_application(namespace_of(kind), self._package)]
            reaches = [reach, *(reach_of([kind], self._package, {}) for kind in own)]
            marks = marks + [patch.mark for patch in patches if any(_is_in(patch, one) for one in reaches)]
        if set(map(id, marks)) != set(map(id, self._marks)):
            self._marks, self._salt = marks, os.urandom(8).hex()
            # A digest may have been computed from patched code.
            expire_all()
        is_isolated = (
            marks or self._has_captured or (self._omits_arguments and any(map(self._is_double, objects)))
        )
        return self._salt if is_isolated else ""
