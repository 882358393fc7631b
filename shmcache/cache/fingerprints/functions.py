"""The fingerprint of a memoized function or a loader: its name, code, captured values and project."""

import hashlib
import logging
import os
import traceback
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache, partial
from itertools import islice
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

from ...limits import FINGERPRINT_CACHE_ENTRIES, FINGERPRINT_DEPTH_MAX
from .bytecode import digest, facts_of
from .contents import Describer, class_name, namespace_of, wrapped_by
from .doubles import has_test_runner
from .identities import Numbering, claim, identify
from .isolation import Doubles
from .members import has_thread_local
from .reach import Definition, Reach, reach_of
from .sources import Namespace, file_of, is_application, is_test_module, module_name, package_of, source_of
from .watches import Watch, cached_while_current

_log = logging.getLogger("shmcache")
_real_path: Callable[[str], str] = lru_cache(FINGERPRINT_CACHE_ENTRIES)(os.path.realpath)


def fingerprint_of(text: str, base: bytes = b"") -> bytes:
    return hashlib.blake2b(base + text.encode("utf-8", "surrogatepass"), digest_size=16).digest()


def with_release(fingerprint: bytes, release: str) -> bytes:
    return fingerprint_of(f"release {release}", fingerprint) if release else fingerprint


def calling_project() -> str:
    """The directory from which the application's nearest module on the stack was imported."""
    for frame, _ in traceback.walk_stack(None):
        if is_application(frame.f_globals) and (path := file_of(frame.f_globals)):
            package = frame.f_globals.get("__package__")
            parents = PurePath(_real_path(path)).parents
            return str(parents[min(package.count(".") + 1 if package else 0, len(parents) - 1)])
    return os.getcwd()


def layers_of(function: Any) -> list[Any]:
    """The callable and what it wraps, outermost first."""

    def layers(layer: Any) -> Iterator[Any]:
        while layer is not None:
            yield layer
            if type(layer) is MethodType:
                layer = layer.__func__
            else:
                layer = layer.func if type(layer) is partial else wrapped_by(layer)

    return list(islice(layers(function), FINGERPRINT_DEPTH_MAX))


def globals_of(function: Any) -> Namespace:
    """Of the innermost function."""
    inner = layers_of(function)[-1]
    if type(inner) is FunctionType:
        return inner.__globals__
    return namespace_of(inner if isinstance(inner, type) else type(inner))


@cached_while_current
def definition_digest(definition: Definition, _code: CodeType | None, package: str) -> tuple[str, Watch]:
    """For a function or class in a call's arguments. `_code`: a notebook may replace a function's code."""
    describer = Describer(package)
    text = describer.text(definition)
    if describer.opaque or describer.is_truncated:
        numbering: Numbering = "random" if describer.is_truncated else "ordinal"
        text += identify(f"{definition.__module__}.{definition.__qualname__}", [definition], numbering).number
    reach = reach_of(describer.definitions, package, {})
    return digest(text + reach.digest), reach.variables


class Resolved(NamedTuple):
    fingerprint: bytes
    captured: str
    """A digest that tells closures and wrappers of one function apart."""
    reach: Reach
    reaches_thread_local: bool


class Function:
    """Notes what a function has captured when it is decorated, and reads the contents at its first call.

    By then the module has defined its helpers, and a constructor has set all attributes of `self`.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        *,
        has_project: bool,
        version: str | None = None,
        omits: Collection[str] = (),
        numbering: Numbering = "ordinal",
        opens_holders: bool = False,
    ) -> None:
        """`has_project`: its location counts. `version` replaces its code. The others: see `Describer`."""
        inner, namespace = layers_of(function)[-1], globals_of(function)
        root = inner if type(inner) is FunctionType else None
        self._function, self._version, self._numbering = function, version, numbering
        self.package = package_of(namespace)
        self._root = root
        self._name = class_name(type(inner))
        if hasattr(inner, "__qualname__"):
            self._name = f"{module_name(getattr(inner, '__module__', None))}.{inner.__qualname__}"
        if "<lambda>" in self._name:
            self._name += self.code
        self._project = _real_path(file_of(namespace) or os.getcwd()) if has_project else ""
        self._sources = {id(namespace): source_of(namespace)}
        self._omits, self._module = tuple(omits), module_name(namespace.get("__name__"))
        self._captured: tuple[str, list[Definition]] | None = None
        self._captures_thread_local = False
        self._describer = partial(
            Describer, self.package, root=root, root_omits=omits, opens_holders=opens_holders
        )
        shallow = self._describer(reads_objects=False)
        self._shape = shallow.text(function)
        self._identity = identify(self._name, shallow.objects, numbering)
        self.origin = f"{self._shape} {self._identity.number}"
        """Equal for functions that were decorated with the same constants and objects."""

    @property
    def code(self) -> str:
        """IPython's autoreload replaces the code of a function."""
        return facts_of(self._root.__code__).digest if self._root else ""

    def doubles(self, omits_arguments: bool) -> Doubles:
        shallow = self._describer(reads_objects=False)
        shallow.text(self._function)
        is_tested = has_test_runner() and not is_test_module(self._module)
        return Doubles(self.package, shallow.objects, is_tested, omits_arguments)

    def resolve(self, *, remembers: bool = False) -> Resolved:
        """Captured values are read once, and global variables each time.

        `remembers`: all captured objects count with the contents that they had when first seen.
        """
        if self._captured is None:
            self._captured = self._read_captured(remembers)
        captured, definitions = self._captured
        reach = reach_of(definitions, self.package, self._sources, self._omits)
        self._sources = reach.sources
        code = self.code + reach.digest if self._version is None else f"version {self._version}{reach.values}"
        fingerprint = fingerprint_of(repr((self._name, code, captured, self._project)))
        _log.debug(
            "shmcache: fingerprint of %s: code %.8s, helpers and globals %.8s, settings and script variables "
            "%.8s, captured values %s, version %s, project %r",
            *(
                self._name,
                self.code,
                reach.digest,
                reach.values or None,
                captured,
                self._version,
                self._project,
            ),
        )
        is_local = self._captures_thread_local or reach.has_thread_local
        return Resolved(fingerprint, digest(captured, 6), reach, is_local)

    def _read_captured(self, remembers: bool) -> tuple[str, list[Definition]]:
        shallow = self._describer(reads_objects=False, reads_variables=False)
        shallow.text(self._function)
        self._captures_thread_local = has_thread_local(shallow.objects, self.package)
        identity = identify(self._name, shallow.objects, self._numbering)
        describer = self._describer(reads_variables=False, first_seen=identity.first_seen)
        if remembers:
            content = repr([shallow.text(self._function), *map(describer.remembered, shallow.objects)])
            describer.definitions = shallow.definitions
        else:
            content = describer.text(self._function)
        captured = digest(self._shape + content)
        if describer.is_truncated:
            captured += identify(self._name, shallow.objects, "random").number
        elif describer.opaque or (describer.has_mutable and not claim(identity, captured)):
            captured += f"{self._identity.number} {identity.number}"
        return captured, describer.definitions


def _of_loader(load: Callable[..., Any], has_project: bool) -> tuple[bytes, Watch]:
    resolved = Function(load, has_project=has_project, opens_holders=True).resolve(remembers=True)
    return resolved.fingerprint, resolved.reach.variables


_of_plain_loader = cached_while_current(_of_loader)


def loader_fingerprint(load: Callable[..., Any], has_project: bool) -> bytes:
    """For `get_or_compute_many` without a key pattern, where the keys do not say what they hold."""
    is_plain = type(load) is FunctionType and "<" not in load.__qualname__ and not load.__closure__
    return _of_plain_loader(load, has_project) if is_plain else _of_loader(load, has_project)[0]
