"""Any value as text that is the same in every process and differs if the value may behave differently.

Unlike pickle, it reads closures and local classes, sorts sets, and calls no `__reduce__` or `__getstate__`
of an application or framework: such a method may omit attributes or run a database query.
"""

import copyreg
import dataclasses
import inspect
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, MethodWrapperType, ModuleType
from typing import Any, Final

from ..._engine import is_interrupt
from ...limits import (
    FINGERPRINT_BYTES_MAX,
    FINGERPRINT_CACHE_ENTRIES,
    FINGERPRINT_DEPTH_MAX,
    FINGERPRINT_OBJECTS_MAX,
)
from .bytecode import digest, facts_of
from .doubles import is_mock
from .sources import Namespace, is_application, module_name, package_of, source_of
from .tensors import is_tensor, tensor_state

SCALARS: Final = frozenset({str, bytes, int, float, complex, bool, type(None), Decimal, range})
_DATA_PACKAGES: Final = frozenset({"numpy", "pandas", "pyarrow", "polars", "scipy"})
_MIXIN_MODULES: Final = frozenset({"abc", "typing", "collections.abc", "contextlib"})
NAMESPACES: Final = frozenset({"argparse.Namespace", "optparse.Values", "types.SimpleNamespace"})
VERSION: Final = "__shmcache_version__"
"""The attribute with the `version` of a memoized function. It counts for the function's callers."""
_IMMUTABLE_TYPE_FLAG: Final = 1 << 8
_TEXT_CHARACTERS_MAX: Final = 100
_VALIDATORS: Final = frozenset({"pydantic.type_adapter", "pydantic_core._pydantic_core"})
"""The modules of the objects that hold a Pydantic schema."""


class _Opaque(Exception):
    """An object holds a resource, such as a socket or a lock, or is too large to read."""


def class_name(kind: type) -> str:
    return f"{module_name(kind.__module__)}.{kind.__qualname__}"


@lru_cache(FINGERPRINT_CACHE_ENTRIES)
def is_native(kind: type) -> bool:
    """Whether the class's own pickle support is the way to read its objects."""
    package = str(kind.__module__).partition(".")[0]
    if kind is object or kind.__module__ in _MIXIN_MODULES:
        return False
    is_compiled = isinstance(vars(kind).get("__new__"), BuiltinFunctionType)
    is_immutable = bool(kind.__flags__ & _IMMUTABLE_TYPE_FLAG)
    return is_compiled or is_immutable or package in sys.stdlib_module_names or package in _DATA_PACKAGES


def namespace_of(kind: type) -> Namespace:
    """The globals of the module that defines a class. Its methods know them even if `exec` made it."""
    for member in list(vars(kind).values()):
        if type(member) is FunctionType and member.__code__.co_qualname.startswith(f"{kind.__qualname__}."):
            return member.__globals__
    return getattr(sys.modules.get(kind.__module__), "__dict__", {})


def wrapped_by(value: object) -> Any:
    """What a decorator has wrapped, or None. It runs no `__getattr__`."""
    if callable(value) and inspect.getattr_static(value, "__wrapped__", None) is not None:
        return getattr(value, "__wrapped__", None)
    return None


def methods_of(kind: type) -> Iterator[tuple[str, Any]]:
    """The functions in a class body, without those that Python generates."""
    for name, member in list(vars(kind).items()):
        if issubclass(type(member), property):
            member = member.fget
        elif issubclass(type(member), cached_property):
            member = member.func
        inner = wrapped_by(member) or member
        is_generated = name.startswith("__annotate") or (
            name.startswith("__")
            and type(inner) is FunctionType
            and not inner.__code__.co_qualname.startswith(kind.__qualname__)
            and dataclasses.is_dataclass(kind)
        )
        if type(member) in (staticmethod, classmethod):
            yield name, member.__func__
        elif (type(member) is FunctionType or inner is not member) and not is_generated:
            yield name, member


@lru_cache(FINGERPRINT_CACHE_ENTRIES)
def is_pandas(kind: type) -> bool:
    return not issubclass(kind, type) and str(kind.__module__).partition(".")[0] == "pandas"


def _without_pandas_cache(state: Any) -> Any:
    """The pickled state of a pandas array includes `_cache`, which fills as the array is read."""
    if type(state) is tuple:
        # Cython appends the attributes only if there are any.
        parts = map(_without_pandas_cache, state)
        return tuple(part for part in parts if type(part) is not dict or part)
    return {key: item for key, item in state.items() if key != "_cache"} if type(state) is dict else state


def _without_addresses(schema: dict[Any, Any]) -> dict[Any, Any]:
    """Pydantic refers to a class by its name and its address, which differs in each process."""
    references = (key for key in ("ref", "schema_ref") if "type" in schema and type(schema.get(key)) is str)
    return schema | {key: re.sub(r":\d{7,}", "", schema[key]) for key in references}


def reduced_without_cache(value: Any, protocol: int) -> Any:
    """What pickle would store for an object."""
    kind: type = type(value)
    reduce: Any = copyreg.dispatch_table.get(kind)
    reduced = reduce(value) if reduce else value.__reduce_ex__(protocol)
    if is_pandas(kind) and type(reduced) is tuple and len(reduced) > 2:
        state = _without_pandas_cache(reduced[2])
        return *reduced[:2], None if type(state) is dict and not state else state, *reduced[3:]
    return reduced


@dataclasses.dataclass(eq=False, repr=False)
class Describer:
    package: str
    """The installed package that counts as part of the application."""
    reads_objects: bool = True
    """False: a mutable object stands as its class."""
    reads_variables: bool = True
    """False: closure variables that their function assigns are left out."""
    opens_holders: bool = False
    """True: an application's object that holds a resource is read. False: it is opaque as a whole."""
    reads_tensors: bool = False
    """False: a PyTorch tensor is opaque, so that processes share the results of a large global model."""
    root: object = None
    """A function whose code is left out."""
    root_omits: Collection[str] = ()
    """Its closure variables that are left out; `__defaults__` stands for its default arguments."""
    omits: Mapping[int, Collection[str]] = dataclasses.field(default_factory=dict)
    """By the address of an object: its attributes that are left out."""
    first_seen: dict[int, tuple[str, bool] | None] = dataclasses.field(default_factory=dict)
    """By the address of each captured object: its first text, and whether it was opaque. It stands for a
    counter or log that the function changes itself."""

    def __post_init__(self) -> None:
        self.definitions: list[FunctionType | type] = []
        """The application's functions and classes. Their texts do not cover what they refer to."""
        self.decorated: list[FunctionType] = []
        """The functions that a wrapper function calls. Such a wrapper may act on their annotations."""
        self.objects: list[object] = []
        """The objects that were not read."""
        self.opaque: list[object] = []
        """Objects that only their identity can tell from others of their class."""
        self.has_mutable = False
        self.is_truncated = False
        self.is_oversized = False
        """An array is opaque only because of its size."""
        self.modified: set[int] = set()
        """The addresses of captured objects that their function changes."""
        self._known: dict[int, tuple[object, str]] = {}
        self._depth = self._holders = self._validators = self._bytes = 0

    def text(self, value: Any) -> str:
        kind = type(value)
        if kind is bytes and len(value) > _TEXT_CHARACTERS_MAX:
            self._bytes += len(value)
            return f"bytes {digest(value)}"
        if kind is str and value == "__mp_main__":
            # `getLogger(__name__)` in a process that multiprocessing has spawned.
            return repr(module_name(value))
        if kind in SCALARS:
            return hex(value) if kind is int else repr(value)
        if known := self._known.get(id(value)):
            return known[1]
        if self._depth >= FINGERPRINT_DEPTH_MAX or len(self._known) >= FINGERPRINT_OBJECTS_MAX:
            self.is_truncated = True
            return "..."
        # The entry also keeps a temporary object alive, so that no other object gets its address.
        self._known[id(value)] = value, f"cycle {self._depth}"
        self._depth += 1
        try:
            text = self._describe(value, kind)
        except _Opaque:
            del self._known[id(value)]
            raise
        except Exception as error:
            if not isinstance(error, RecursionError) and is_interrupt(error):
                raise
            # A proxy or metaclass has refused, or the stack is nearly full.
            self.is_truncated, text = True, "..."
        finally:
            self._depth -= 1
        text = text if len(text) <= _TEXT_CHARACTERS_MAX else digest(text)
        self._known[id(value)] = value, text
        return text

    def remembered(self, value: object) -> str:
        """The text that the value had when it was first seen."""
        self.modified.add(id(value))
        if id(value) not in self.first_seen:
            return self.text(value)
        if (seen := self.first_seen[id(value)]) is None:
            count = len(self.opaque)
            seen = self.first_seen[id(value)] = self.text(value), len(self.opaque) > count
        text, is_opaque = seen
        self.has_mutable = True
        self.opaque += [value] * is_opaque
        return text

    def _joined(self, label: str, values: Iterable[Any]) -> str:
        return f"{label}({','.join(map(self.text, values))})"

    def _describe(self, value: Any, kind: type) -> str:
        if kind is tuple:
            return self._joined("", value)
        if kind is frozenset:
            return f"frozenset({','.join(sorted(map(self.text, value)))})"
        if kind is FunctionType:
            return self._function(value)
        if kind in (MethodType, BuiltinFunctionType, MethodWrapperType):
            return self._joined(
                "method", (getattr(value, "__func__", None) or value.__name__, value.__self__)
            )
        if kind is partial:
            return self._joined("partial", (value.func, value.args, *value.keywords.items()))
        if kind is CodeType:
            return facts_of(value).digest
        if issubclass(kind, type):
            return self._class(value)
        if issubclass(kind, ModuleType):
            return f"module {module_name(value.__name__)}"
        if issubclass(kind, Enum):
            return self._joined("enum", (kind, value._name_, value._value_))
        if str(kind.__module__).startswith("shmcache.cache."):
            return class_name(kind) if kind.__repr__ is object.__repr__ else repr(value)
        if kind.__module__ == "pydantic._internal._namespace_utils":
            # `validate_call` keeps all variables of the function's module here, to resolve annotations.
            return class_name(kind)
        if not self.reads_objects:
            self.objects.append(value)
            return self._joined("object", (kind, wrapped_by(value)))
        self.has_mutable |= kind.__hash__ in (None, object.__hash__)
        if kind is list:
            return self._joined("list", value.copy())
        if kind is dict:
            items = (_without_addresses(value) if self._validators else value.copy()).items()
            return self._joined("dict", (part for item in items for part in item))
        if kind is set:
            return f"set({','.join(sorted(map(self.text, value.copy())))})"
        return self._object(value, kind)

    # --- functions and classes ----------------------------------------------------------------------
    def _function(self, function: FunctionType) -> str:
        code, namespace, attributes = function.__code__, function.__globals__, vars(function)
        if package_of(namespace) == "shmcache" and "__wrapped__" in attributes:
            return self.text(attributes["__wrapped__"]) + str(attributes.get(VERSION, ""))
        if is_mock(function):
            return self.text(attributes["mock"])
        if type(wrapped := attributes.get("__wrapped__")) is FunctionType:
            self.decorated.append(wrapped)
        name = f"{module_name(namespace.get('__name__'))}.{code.co_qualname}"
        if is_application(namespace, self.package):
            self.definitions.append(function)
        elif "<" not in name:
            return name
        facts, omitted = facts_of(code), self.root_omits if function is self.root else ()
        parts = [name] if function is self.root else [name, facts.digest]
        if "__defaults__" not in omitted:
            keywords = (function.__kwdefaults__ or {}).items()
            parts.append(self._joined("defaults", (function.__defaults__, *keywords)))
        for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if variable in omitted or (variable in facts.rebound and not self.reads_variables):
                continue
            try:
                value = cell.cell_contents
            except ValueError:
                # The variable is assigned later, as the name of a function that calls itself is.
                continue
            parts.append(
                f"{variable}={self.remembered(value) if variable in facts.modified else self.text(value)}"
            )
        if self.reads_variables or self.reads_objects:
            parts += [self.text(item) for item in list(attributes.items()) if not item[0].startswith("__")]
        return f"function({','.join(parts)})"

    def _class(self, kind: type) -> str:
        name, namespace = class_name(kind), namespace_of(kind)
        if kind.__flags__ & _IMMUTABLE_TYPE_FLAG:
            return name
        if not is_application(namespace, self.package):
            if namespace.get(kind.__qualname__.partition(".")[0]) is not None and "<" not in name:
                return name
        elif (source := source_of(namespace)) and len(source.index.classes.get(kind.__qualname__, ())) == 1:
            self.definitions.append(kind)
            return name
        # A function, a notebook or `type()` made the class, so other classes may have the same name.
        methods, members = dict(methods_of(kind)), vars(kind).get("_member_map_", {})
        values = [
            (key, member)
            for key, member in list(vars(kind).items())
            if not (key in methods or key == "_abc_impl" or (key.startswith("_") and key.endswith("_")))
            and not hasattr(type(member), "__get__")
        ]
        return self._joined(
            name,
            (kind.__bases__, getattr(kind, "_fields", None), *methods.items(), *members.values(), *values),
        )

    # --- other objects ------------------------------------------------------------------------------
    def _object(self, value: object, kind: type) -> str:
        wrapped = wrapped_by(value)
        is_open = (
            wrapped is not None
            or dataclasses.is_dataclass(kind)
            or (self.opens_holders and class_name(kind) in NAMESPACES)
            or (self.opens_holders and is_application(namespace_of(kind), self.package))
        )
        definitions, was_truncated = len(self.definitions), self.is_truncated
        is_validator = str(kind.__module__) in _VALIDATORS
        self._holders += not is_open
        self._validators += is_validator
        try:
            state = self._joined("", self._state(value, kind))
        except Exception as error:
            if not isinstance(error, RecursionError) and is_interrupt(error):
                raise
            if self._holders > (not is_open):
                raise _Opaque from None
            # How far the walk came before it met the resource must not matter.
            for definition in self.definitions[definitions:]:
                self._known.pop(id(definition), None)
            del self.definitions[definitions:]
            self.is_truncated = was_truncated
            self.opaque.append(value)
            state = "opaque"
        finally:
            self._holders -= not is_open
            self._validators -= is_validator
        return self._joined(state, (kind, wrapped))

    def _state(self, value: Any, kind: type) -> list[Any]:
        """Raises any exception for an object that cannot be read."""
        if kind is memoryview:
            return [value.format, value.shape, value.tobytes()]
        if hasattr(kind, "__next__"):
            raise _Opaque
        state: list[Any] = [] if is_native(kind) else [object.__getstate__(value)]
        if (omitted := self.omits.get(id(value))) and state and type(state[0]) is dict:
            state = [{name: item for name, item in state[0].items() if name not in omitted}]
        if issubclass(kind, set | frozenset):
            return [*state, frozenset(value)]
        if self.reads_tensors and is_tensor(kind) and (content := tensor_state(value)):
            return [*state, content]
        if any(map(is_native, kind.__mro__)):
            if hasattr(kind, "nbytes") and self._bytes + value.nbytes > FINGERPRINT_BYTES_MAX:
                self.is_oversized = True
                raise _Opaque
            reduced = reduced_without_cache(value, 4)
            if isinstance(reduced, str):
                return [*state, reduced]
            return [*state, *reduced[:3], *(list(items or ()) for items in reduced[3:5])]
        if state == [None] and not dataclasses.is_dataclass(kind):
            self.opaque.append(value)
        return state
