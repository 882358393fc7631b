"""Keeps the results of a test, and those that were computed with a test double, away from all other callers.

Both get a fingerprint of their own. The second kind also gets a key that only this process uses, because
`get` ignores fingerprints.
"""

import os
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from .contents import SCALARS
from .doubles import active_patches, has_test_runner, is_mock, running_test
from .functions import Resolved
from .watches import attributes_of, expire_all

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


def _is_test_module(name: object) -> bool:
    """By the naming rules of pytest and unittest."""
    parts = str(name).split(".")
    return any(
        one in ("tests", "conftest") or one.startswith("test_") or one.endswith("_test") for one in parts
    )


def _parts(value: object) -> Iterable[object]:
    """An argument and what it holds directly, such as `self.session`."""
    yield value
    if type(value) in (tuple, list, dict):
        yield from list(value.values() if isinstance(value, dict) else value)[:16]  # type: ignore[call-overload]
    else:
        yield from list((attributes_of(value) or {}).values())


class Salt(NamedTuple):
    text: str
    is_private: bool


NO_SALT: Final = Salt("", is_private=False)


class _Scene:
    """The running test and the active patches."""

    def __init__(self) -> None:
        self._test, self._patches, self._salt = "", list[object](), NO_SALT

    def salt(self) -> Salt:
        test, patches = running_test(), list(active_patches())
        if test != self._test or set(map(id, patches)) != set(map(id, self._patches)):
            text = os.urandom(8).hex() if patches else test and f"{_SUFFIX} {test}"
            self._test, self._patches, self._salt = test, patches, Salt(text, bool(patches))
            # A digest may have been computed from patched code.
            expire_all()
        return self._salt


SCENE: Final = _Scene()


def salt_of_call(module: str, omits_arguments: bool, resolved: Resolved, arguments: Sequence[Any]) -> Salt:
    """`module`: that of the function. `omits_arguments`: its keys may leave out an argument."""
    salt, doubles = SCENE.salt(), list[str]()
    for part in (
        part for one in arguments if omits_arguments and type(one) not in SCALARS for part in _parts(one)
    ):
        # For a function under test, an object of a test's class is a fake.
        is_fake = _is_test_module(type(part).__module__) and not _is_test_module(module) and has_test_runner()
        if is_fake or is_mock(part):
            doubles.append(f" {id(type(part))}")
    if doubles or (resolved.reading and resolved.reading.findings.has_mock):
        return Salt(salt.text + _SUFFIX + "".join(doubles), is_private=True)
    return salt
