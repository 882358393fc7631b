"""A load's exception as its waiters get it: an instance of both `LoadFailed` and the original class.

The exception is rebuilt from its arguments and attributes. Its constructor is not called, and no module is
imported. If any part cannot be carried over, each waiter runs the load itself.
"""

import contextlib
import copy
import functools
import sys
from collections.abc import Mapping
from types import MemberDescriptorType
from typing import Any, Final, NamedTuple, Self

from .._engine import is_interrupt
from ..errors import LoadFailed
from ..limits import (
    CACHE_BATCH_KEYS,
    LOAD_ERROR_BYTES_MAX,
    LOAD_ERROR_CLASSES_MAX,
    LOAD_ERROR_DETAIL_BYTES_MAX,
)
from ..protocol.interrupts import suppress_errors
from .encoding.values import Codec

_CONTROL_FLOW: Final = (StopIteration, StopAsyncIteration)
_SEALED_AS: Final = b"\xc1 load failure"
"""Stands for the key in a pickle's seal, so that the details are no valid value of an ordinary key."""


class _Rebuilt(LoadFailed):
    _load_failure: "Failure"

    def __str__(self) -> str:
        return str(self._load_failure.plain())

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (self._load_failure,)


def _unpickled(failure: "Failure") -> LoadFailed:
    return failure.plain() if (error := failure.exception()) is None else error


@functools.lru_cache(LOAD_ERROR_CLASSES_MAX)
def _combined(original: Any) -> Any:
    return type(
        f"LoadFailed({original.__name__})", (_Rebuilt, original), {"__module__": LoadFailed.__module__}
    )


def _members(kind: type[Exception]) -> dict[str, MemberDescriptorType]:
    """Slots, and fields of built-in exceptions such as `errno`. Not the object of an AttributeError."""
    bases = [base for base in reversed(kind.__mro__) if base not in (BaseException, AttributeError)]
    found = (item for base in bases for item in vars(base).items())
    return {name: one for name, one in found if type(one) is MemberDescriptorType and name != "__weakref__"}


def _loaded_class(module: str, qualified_name: str) -> Any:
    """Raises KeyError if this process has not defined it."""
    found: Any = sys.modules[module]
    for name in qualified_name.split("."):
        found = vars(found)[name]
    return found


class Failure(NamedTuple):
    described: str
    """`Class: message`, as every release passes it to waiters."""
    original: type[Exception] | None = None
    args: tuple[Any, ...] = ()
    attributes: Mapping[str, Any] = {}

    @classmethod
    def of(cls, error: Exception) -> "Failure":
        if isinstance(error, _Rebuilt):
            return error._load_failure
        # The depth of the loader's stack and the signals of its process say nothing about the load.
        if not isinstance(error, RecursionError | LoadFailed) and not is_interrupt(error):
            with suppress_errors():
                return cls._whole(error)
        return cls(f"{type(error).__name__}: ")

    @classmethod
    def _whole(cls, error: Exception) -> "Failure":
        text = f"{type(error).__name__}: {error}"
        described = text.encode("utf-8", "replace")[:LOAD_ERROR_BYTES_MAX].decode("utf-8", "ignore")
        attributes = dict(vars(error))
        for name, member in _members(type(error)).items():
            with contextlib.suppress(AttributeError):
                # An unset field of a built-in exception reads as None, but setting None changes its message.
                if (
                    value := member.__get__(error)
                ) is not None or member.__objclass__.__module__ != "builtins":
                    attributes[name] = value
        return cls(described, type(error), error.args, attributes)

    def detail(self, codec: Codec, keys: int) -> bytes:
        """What other processes need for the original class. It is sent with each of so many `keys`.

        It is empty if it is too large, or needs pickle where that is not allowed.
        """
        if self.original is None:
            return b""
        fields = [self.original.__module__, self.original.__qualname__, self.args, self.attributes]
        bytes_max = min(LOAD_ERROR_DETAIL_BYTES_MAX, LOAD_ERROR_BYTES_MAX * CACHE_BATCH_KEYS // keys)
        with suppress_errors():
            if len(data := codec.encode(_SEALED_AS, fields)) <= bytes_max:
                return data
        return b""

    @classmethod
    def received(cls, described: str, detail: bytes, codec: Codec) -> Self:
        with suppress_errors():
            module, qualified_name, args, attributes = codec.decode(_SEALED_AS, detail)
            return cls(described, _loaded_class(module, qualified_name), args, attributes)
        return cls(described)

    def plain(self) -> LoadFailed:
        kind, _, text = self.described.partition(": ")
        return LoadFailed(kind, text)

    def exception(self) -> LoadFailed | None:
        """A new exception for one waiter; None if it cannot be rebuilt."""
        # Classes can refuse subclasses, and those of extension modules refuse a foreign `__new__`.
        with suppress_errors():
            return self._rebuilt()
        return None

    def _rebuilt(self) -> LoadFailed | None:
        original: Any = self.original
        if original is None or not issubclass(original, Exception) or issubclass(original, _CONTROL_FLOW):
            return None
        if hasattr(original, "__del__"):
            return None
        built_in: Any = next(base for base in original.__mro__ if base.__module__ == "builtins")
        error: LoadFailed = built_in.__new__(_combined(original), *self.args)
        object.__setattr__(error, "args", self.args)
        members = _members(original)
        # The original's own `kind` or `text` takes precedence.
        vars(error).update(
            {name: value for name, value in vars(self.plain()).items() if not hasattr(original, name)}
        )
        for name, value in self.attributes.items():
            if name not in members:
                vars(error)[name] = copy.copy(value) if name == "__notes__" else value
            elif not issubclass(members[name].__objclass__, BaseExceptionGroup):
                members[name].__set__(error, value)
        vars(error)["_load_failure"] = self
        return error
