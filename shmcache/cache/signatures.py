"""What `memoize` learns about a function's parameters when it decorates the function."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from types import FunctionType
from typing import Any, Final, Self

from ..errors import DataError
from .arguments import listed
from .call_keys import is_plain_data, name_of
from .fingerprints.bytecode import facts_of
from .fingerprints.functions import globals_of, layers_of
from .fingerprints.sources import package_of
from .key_patterns import Pattern

KeyOption = str | Callable[..., Any] | None
Ignored = Iterable[str | int]

_SELF: Final = ("self", "cls")


def _signature(function: Any) -> inspect.Signature:
    """Without annotations. Raises DataError for what cannot be memoized."""
    if isinstance(function, classmethod | property):
        raise DataError(f"memoize needs a function: put @{type(function).__name__} above it, not below")
    if not callable(function) or not hasattr(function, "__qualname__"):
        raise DataError(f"memoize needs a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise DataError(f"{function.__qualname__} is a generator, which cannot be stored: return a list")
    try:
        # An annotation may name a class that is defined later.
        signature = inspect.signature(function, annotation_format=Format.STRING)
    except ValueError:
        signature = inspect.signature(lambda *args, **kwargs: None)
    return inspect.Signature([one.replace(annotation=one.empty) for one in signature.parameters.values()])


def _forwards(layer: Any) -> bool:
    """Whether a wrapper is known to pass its arguments on unchanged."""
    if type(layer) is FunctionType:
        return package_of(layer.__globals__) == "shmcache" or facts_of(layer.__code__).only_forwards
    return inspect.ismethod(layer) or type(layer).__name__ == "_lru_cache_wrapper"


def _shifts(layer: Any, names: list[str]) -> bool:
    """Whether a wrapper is known to move arguments to other positions, as one that adds a session does."""
    if type(layer) is not FunctionType:
        return False
    code = layer.__code__
    own = code.co_varnames[: code.co_argcount]
    is_moved = any(name in names and names.index(name) != place for place, name in enumerate(own))
    return is_moved or facts_of(code).prepends > len(own)


def _ignored(item: object, signature: inspect.Signature, variables: tuple[str, ...]) -> str | int:
    """A name, or a position within `*args`. Raises DataError if no call can have such an argument."""
    parameters = signature.parameters.values()
    positional = [one.name for one in parameters if one.kind < one.VAR_POSITIONAL]
    if type(item) is int and 0 <= item < len(positional):
        return positional[item]
    if type(item) is int and item >= 0 and any(one.kind == one.VAR_POSITIONAL for one in parameters):
        return item
    takes_any_name = any(one.kind == one.VAR_KEYWORD for one in parameters)
    if isinstance(item, str) and (takes_any_name or item in signature.parameters or item in variables):
        return item
    raise DataError(f"ignore names {item!r:.40}; the parameters are {', '.join(signature.parameters)}")


def _example_key(qualified_name: str, names: Iterable[str], ignored: Collection[str | int]) -> str:
    """A pattern that leaves out no parameter."""
    fields = {"self": "{self.id}", "cls": "{cls.__name__}"}
    start = qualified_name.rpartition(".")[2]
    return ":".join([start, *(fields.get(name, f"{{{name}}}") for name in names if name not in ignored)])


@dataclass(frozen=True)
class Signature:
    """It can be pickled."""

    name: str
    """The start of its keys."""
    qualified_name: str
    signature: inspect.Signature
    key: KeyOption
    ignored: frozenset[str | int]
    package: str
    sentinels: Mapping[str, object]
    is_wrapped: bool
    spelling_counts: bool
    """A wrapper may treat `f(1)`, `f(x=1)` and `f(1, y=default)` differently."""
    is_shifted: bool
    """The signature gives the wrong names to positional arguments, so none of them may be left out."""
    hashes_key: bool = False

    @classmethod
    def of(cls, function: Any, key: KeyOption, ignore: Ignored, hashes_key: bool = False) -> Self:
        """Raises DataError."""
        if type(hashes_key) is not bool:
            raise DataError(f"hash_key must be True or False, not {hashes_key!r:.40}")
        signature, namespace, layers = _signature(function), globals_of(function), layers_of(function)
        parameters = list(signature.parameters.values())
        positional = [one.name for one in parameters if one.kind < one.VAR_POSITIONAL]
        variables: tuple[str, ...] = ()
        if type(layers[-1]) is FunctionType:
            code = layers[-1].__code__
            variables = *code.co_freevars, *namespace, *(path[0] for path in facts_of(code).paths)
        ignored = frozenset(_ignored(item, signature, variables) for item in listed(ignore, "ignore"))
        first = next(iter(signature.parameters), "")
        if key is None and (inspect.ismethod(function) or (first in _SELF and first not in ignored)):
            example = _example_key(function.__qualname__, signature.parameters, ignored)
            raise DataError(
                f"{function.__qualname__} is a method, so it needs a key that identifies the object and "
                f'names all other parameters, such as key="{example}"'
            )
        if key is not None and not callable(key):
            Pattern(key, list(signature.parameters))
        candidates = {**namespace, **{f"default {one.name}": one.default for one in parameters}}
        return cls(
            name_of(function),
            function.__qualname__,
            signature,
            key,
            ignored,
            package_of(namespace),
            {name: value for name, value in candidates.items() if type(value) is object},
            hasattr(function, "__wrapped__"),
            not all(map(_forwards, layers[:-1])),
            not inspect.ismethod(function) and any(_shifts(layer, positional) for layer in layers[:-1]),
            hashes_key,
        )

    def pattern(self, text: str) -> Pattern:
        return Pattern(text, list(self.signature.parameters))

    @property
    def is_method(self) -> bool:
        return next(iter(self.signature.parameters), "") in _SELF

    @property
    def example_key(self) -> str:
        return _example_key(self.qualified_name, self.signature.parameters, self.ignored)

    @property
    def forgotten(self) -> list[str]:
        """The parameters that neither the key pattern nor `ignore` names. The class counts anyway."""
        return [name for name in self.unnamed if name not in self.ignored and name != "cls"]

    @cached_property
    def unnamed(self) -> tuple[str, ...]:
        """The parameters that a key pattern omits."""
        named = self.pattern(self.key).parameters if isinstance(self.key, str) else self.signature.parameters
        return tuple(name for name in self.signature.parameters if name not in named)

    def borrows(self, args: Any, kwargs: Any) -> bool:
        """Whether the call may have an argument that is valid only until it returns, such as a session."""
        if self.ignored:
            return True
        if callable(self.key) or (self.unnamed and self.is_wrapped):
            return not is_plain_data((args, kwargs))
        if not self.unnamed:
            return False
        given = self.signature.bind(*args, **kwargs).arguments
        return not is_plain_data([given.get(name) for name in self.unnamed])

    def compiled(self, body: str = "$arguments", **names: Any) -> Callable[..., Any]:
        """A function with this signature. `inspect.Signature.bind` takes longer than a whole hit.

        In `body`, `$arguments` is the tuple of all arguments, and `$name` is one of `names` or a variable.
        """
        parameters, empty = self.signature.parameters.values(), self.signature.empty
        bare = inspect.Signature([one.replace(default=empty) for one in parameters])
        # All text from outside consists of parameter names, which `inspect` has checked to be identifiers.
        body = body.replace("$arguments", f"({''.join(one.name + ',' for one in parameters)})")
        source = f"lambda {str(bare)[1:-1]}: {body.replace('$', '_shmcache_')}"
        function = eval(source, {f"_shmcache_{name}": value for name, value in names.items()})
        optional = [one for one in parameters if one.default is not empty]
        function.__defaults__ = tuple(one.default for one in optional if one.kind != one.KEYWORD_ONLY)
        function.__kwdefaults__ = {one.name: one.default for one in optional if one.kind == one.KEYWORD_ONLY}
        function.__qualname__ = self.qualified_name
        return function  # type: ignore[no-any-return]
