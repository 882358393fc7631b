"""The code that a function can reach through global names: helpers, classes and module-level statements."""

import ast
import contextlib
import importlib.util
import os
import sys
from collections.abc import Iterable, Sequence
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from ...limits import FINGERPRINT_CACHE_ENTRIES, FINGERPRINT_DEFINITIONS_MAX
from .bytecode import Path, digest, facts_of
from .contents import SCALARS, Describer, methods_of, namespace_of, wrapped_by
from .sources import Namespace, Source, file_of, is_application, module_name, paths_in, source_of

Definition = FunctionType | type
_ABSENT: Final = object()
_CONTAINERS: Final = (tuple, list, dict, set, frozenset)


def _is_code(value: object) -> bool:
    return (
        issubclass(type(value), FunctionType | MethodType | partial | type) or wrapped_by(value) is not None
    )


def _is_literal(statement: ast.stmt) -> bool:
    return not any(
        isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) for node in ast.walk(statement)
    )


class _Reach:
    def __init__(self, roots: Sequence[Definition], package: str, sources: dict[int, Source | None]) -> None:
        self._package, self._sources = package, sources
        self._describer = Describer(package, reads_objects=False, reads_variables=False)
        self._parts: set[str] = set()
        self._visited: set[tuple[int, Path]] = set()
        self._bindings: list[tuple[Namespace, str, object]] | None = []
        """The global variables whose values count. None if one is an object, which may change or be large."""
        self._roots = [
            (root.__code__, root.__globals__) if isinstance(root, FunctionType) else root for root in roots
        ]
        """Keeps their addresses, by which the result is cached, from being reused."""
        queue = self._describer.definitions
        queue += roots
        for count, definition in enumerate(queue):
            if count == FINGERPRINT_DEFINITIONS_MAX:
                break
            if isinstance(definition, FunctionType):
                facts = facts_of(definition.__code__)
                for path in facts.paths:
                    self._add_global(definition.__globals__, path, path[0] in facts.rebound | facts.modified)
            else:
                self._add_class(definition)
        self.digest = digest("\n".join(sorted(self._parts)))
        del self._describer, self._parts, self._visited

    def is_current(self) -> bool:
        bindings = self._bindings
        return bindings is not None and all(names.get(name, _ABSENT) is old for names, name, old in bindings)

    def _source(self, namespace: Namespace) -> Source | None:
        if id(namespace) not in self._sources:
            self._sources[id(namespace)] = source_of(namespace)
        return self._sources[id(namespace)]

    def _add_class(self, kind: type) -> None:
        namespace, label = namespace_of(kind), self._describer.text(kind)
        self._parts.add(f"{label}:{self._describer.text((kind.__bases__, *methods_of(kind)))}")
        if source := self._source(namespace):
            for body in source.index.classes.get(kind.__qualname__, ()):
                self._add_statements(namespace, label, body)

    def _add_statements(self, namespace: Namespace, label: str, statements: Iterable[ast.stmt]) -> None:
        for number, statement in enumerate(statements):
            self._parts.add(f"{label}#{number}:{ast.dump(statement)}")
            for path in paths_in(statement):
                self._add_global(namespace, path)

    def _add_value(self, namespace: Namespace, name: str, label: str) -> None:
        value = namespace.get(name, _ABSENT)
        if self._bindings is not None:
            self._bindings.append((namespace, name, value))
        if value is not _ABSENT:
            self._parts.add(f"{label}={self._describer.text(value)}")

    def _add_global(self, namespace: Namespace, path: Path, is_written: bool = False) -> None:
        """`is_written`: the function that reads the variable also changes it."""
        name, value = path[0], namespace.get(path[0], _ABSENT)
        is_module = issubclass(type(value), ModuleType)
        if (visit := (id(namespace), path if is_module else path[:1])) in self._visited:
            return
        self._visited.add(visit)
        label = f"{module_name(namespace.get('__name__'))}.{name}"
        if name == "__file__" and (file := file_of(namespace)):
            # The code may read files next to it, which differ from one directory to another.
            self._parts.add(os.path.realpath(file))
        elif name in ("__name__", "__spec__") or str(type(value).__module__).startswith("shmcache."):
            return
        elif is_module:
            self._add_value(namespace, name, label)
            if path[1:] and is_application(vars(value), self._package):
                self._add_global(vars(value), path[1:])
        elif source := self._source(namespace):
            self._add_from_source(namespace, source, name, label)
        elif _is_code(value) or value is _ABSENT or (type(value) in SCALARS and not is_written):
            self._add_value(namespace, name, label)
        elif not is_written:
            is_data = type(value) in _CONTAINERS or hasattr(type(value), "__array__")
            self._parts.add(
                f"{label}={(Describer(self._package) if is_data else self._describer).text(value)}"
            )
            self._bindings = None

    def _add_from_source(self, namespace: Namespace, source: Source, name: str, label: str) -> None:
        index, is_code = source.index, _is_code(namespace.get(name))
        assignments = index.assignments.get(name, [])
        self._add_statements(namespace, label, assignments + ([] if is_code else index.changes.get(name, [])))
        if name in index.variables:
            return
        if not is_code and name in index.imports:
            module, original = index.imports[name]
            with contextlib.suppress(ImportError, KeyError):
                origin: Any = sys.modules[importlib.util.resolve_name(module, namespace.get("__package__"))]
                if is_application(vars(origin), self._package):
                    self._add_global(vars(origin), (original,))
        elif is_code or all(map(_is_literal, assignments)):
            self._add_value(namespace, name, label)


_cache: dict[object, _Reach] = {}


def reach_of(roots: Sequence[Definition], package: str, sources: dict[int, Source | None]) -> str:
    """A digest of what these functions and classes refer to.

    `sources`, by the `id` of a module's globals, has files that were read earlier: a file may have changed
    since it was imported. The result is cached for closures that are decorated again in each request.
    """
    addresses = [
        (id(one.__code__), id(one.__globals__)) if isinstance(one, FunctionType) else id(one) for one in roots
    ]
    key = package, *addresses, *sources.values()
    if (reach := _cache.get(key)) is None or not reach.is_current():
        if len(_cache) >= FINGERPRINT_CACHE_ENTRIES:
            _cache.clear()
        try:
            reach = _cache[key] = _Reach(roots, package, dict(sources))
        except RecursionError:
            return os.urandom(16).hex()
    return reach.digest
