"""The code that a function can reach through global names: helpers, classes, statements and variables."""

import ast
import contextlib
import importlib.util
import logging
import math
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from ...limits import FINGERPRINT_CACHE_ENTRIES, FINGERPRINT_DEFINITIONS_MAX
from .annotations import alias_paths, annotated_methods, annotation_texts, quoted_paths
from .bytecode import Path, digest, facts_of
from .contents import SCALARS, Describer, methods_of, namespace_of, wrapped_by
from .django_state import SETTINGS_MODULE, is_settings, read_settings
from .doubles import is_mock
from .flask_state import read_config
from .imports import RELOADING, imports, is_registered, resolve_lazy
from .literals import Literal, is_counter, literal_of, may_vary, plain_text
from .members import Members, has_thread_local, stored_by_methods, tallies_of
from .sources import (
    Index,
    Namespace,
    Source,
    cell_with,
    file_of,
    is_application,
    is_program,
    module_name,
    package_of,
    paths_in,
    source_of,
    words_in,
)
from .variables import first_text, is_library_export, read
from .watches import ABSENT, Variables, Watch, follow_cells, on_expiry, steps_of

Definition = FunctionType | type
_CONTAINERS: Final = (tuple, list, dict, set, frozenset)
_log = logging.getLogger("shmcache")


def _is_code(value: object) -> bool:
    return (
        issubclass(type(value), FunctionType | MethodType | partial | type) or wrapped_by(value) is not None
    )


def _is_literal(statement: ast.stmt) -> bool:
    return not any(
        isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) for node in ast.walk(statement)
    )


def _label(namespace: Namespace, name: str) -> str:
    return f"{module_name(namespace.get('__name__'))}.{name}"


def _package(value: Any) -> str:
    """The top-level package that a module, function, class or object comes from."""
    if issubclass(type(value), ModuleType):
        return package_of(vars(value))
    owner = value if issubclass(type(value), FunctionType | type) else type(value)
    return str(owner.__module__).partition(".")[0]


class Reach:
    """What some functions and classes refer to, directly or not."""

    def __init__(
        self,
        roots: Sequence[Definition],
        package: str,
        sources: dict[int, Source | None],
        omits: Collection[str] = (),
    ) -> None:
        """`omits`: variables of a script or notebook whose values do not count."""
        self.digest = self.values = ""
        """Of everything; and only of a framework's settings and a script's variables, or empty if none."""
        self.bindings = Watch()
        """All variables whose values count."""
        self.variables = Watch()
        """Those of them that a script or notebook may assign again."""
        self.places: list[tuple[Variables, str]] = []
        """All variables and attributes that the code reads by a global name."""
        self.words: set[str] = set()
        """The names and strings in the code."""
        self.packages: set[str] = set()
        """Those of the modules and objects that it names."""
        self.is_reusable = True
        """False if the contents of a mutable object count."""
        self._package, self.sources, self._omits = package, sources, omits
        self._modules: dict[int, Namespace] = {}
        self._oldest_ns = math.inf
        """The first import of a module whose statements stand for a value."""
        self._inputs: list[Callable[[], None]] = []
        """They add conditions and their inputs, which come last."""
        self._is_input = False
        """An input's location does not count, and its value only if no statement describes it."""
        self._dumps: dict[tuple[int, ast.stmt], str] = {}
        self._describer = Describer(package, reads_objects=False, reads_variables=False)
        self._parts: set[str] = set()
        self._values: set[str] = set()
        self._visited: set[tuple[int, Path]] = set()
        self._pending: list[tuple[Namespace, Path]] = []
        """Variables of a script or notebook. They are read when it is known whether the code writes them."""
        self._settled: set[tuple[int, Path]] = set()
        self._rebound: set[tuple[int, str]] = set()
        self._modified: set[tuple[int, str]] = set()
        self._consulted: set[tuple[int, str]] = set()
        self._unpacked: set[tuple[int, str]] = set()
        self._assigned: set[tuple[int, Path]] = set()
        self._objects: list[tuple[Namespace, Path]] = []
        """The paths into objects of a script or notebook. They are watched when all code is known."""
        self._roots = [
            (root.__code__, root.__globals__) if isinstance(root, FunctionType) else root for root in roots
        ]
        """Keeps their addresses, by which the result is cached, from being reused."""
        try:
            self._walk(roots)
            self._add_reloads()
            self._watch_members()
            self._add_settings()
        except RecursionError:
            self._add_data(os.urandom(16).hex())
            self.is_reusable = False
        self.digest = digest("\n".join(sorted(self._parts)))
        self.values = digest("\n".join(sorted(self._values))) if self._values else ""
        named = [variables.get(name) for variables, name in self.places]
        reached = *named, *self._describer.objects, *self._describer.definitions
        self.has_thread_local = has_thread_local(reached, package)
        del self._describer, self._parts, self._values, self._visited, self._pending, self._settled
        del self._objects, self._inputs, self._dumps

    def _walk(self, roots: Sequence[Definition]) -> None:
        queue, count = self._describer.definitions, 0
        queue += roots
        while True:
            if count < min(len(queue), FINGERPRINT_DEFINITIONS_MAX):
                definition, count = queue[count], count + 1
                if isinstance(definition, FunctionType):
                    self._add_function(definition)
                else:
                    self._add_class(definition)
            elif self._describer.decorated:
                self._add_decorated(self._describer.decorated.pop())
            elif self._pending:
                self._add_variable(*self._pending.pop())
            elif not self._is_input and self._add_annotated(queue[:count]):
                continue
            elif self._inputs:
                self._is_input = True
                self._inputs.pop()()
            else:
                return

    def _add_decorated(self, function: FunctionType) -> None:
        """Its annotations count as code, because a decorator such as `validate_call` converts by them."""
        if function.__annotate__ and is_application(function.__globals__, self._package):
            self._parts.add(f"{function.__qualname__}:{self._describer.text(function.__annotate__)}")
            self._add_annotations(function.__globals__, annotation_texts(function))

    def _add_annotated(self, definitions: Sequence[Definition]) -> bool:
        """Add the methods whose classes only annotations name. False if none is new."""
        count = len(self._parts)
        for method in annotated_methods(definitions, self.words, self._package):
            self._parts.add(self._describer.text(method))
        return len(self._parts) > count

    def _source(self, namespace: Namespace) -> Source | None:
        if (address := id(namespace)) not in self._modules:
            self._modules[address], known = namespace, self.sources.get(address)
            if known is None or (is_registered(namespace) and known.moments != imports.moments(namespace)):
                self.sources[address] = source_of(namespace)
        return self.sources[address]

    def _add_function(self, function: FunctionType) -> None:
        code, namespace = function.__code__, function.__globals__
        facts, cells = facts_of(code), {*code.co_cellvars, *code.co_freevars}
        self.words |= facts.words
        self._rebound |= {(id(namespace), name) for name in facts.rebound - cells}
        self._modified |= {(id(namespace), name) for name in facts.modified - cells}
        self._consulted |= {(id(namespace), name) for name in facts.consulted}
        self._unpacked |= {(id(namespace), name) for name in facts.unpacked}
        self._assigned |= {(id(namespace), path) for path in facts.assigned}
        defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
        if any(type(one) in (list, dict, set) for one in defaults) and (source := self._source(namespace)):
            name = code.co_qualname
            self._rely_on(namespace, source)
            self._add_inputs(namespace, _label(namespace, name), source.index.inputs.get(name, []))
        for path in facts.paths:
            self._add_global(namespace, path, path[0] in facts.rebound | facts.modified)
        self._add_annotations(namespace, facts.annotations)

    def _add_annotations(self, namespace: Namespace, texts: Iterable[str]) -> None:
        for text in sorted(texts):
            for path in quoted_paths(ast.Constant(text), namespace):
                self._add_global(namespace, path)

    def _add_class(self, kind: type) -> None:
        namespace, label = namespace_of(kind), self._describer.text(kind)
        self._parts.add(f"{label}:{self._describer.text((kind.__bases__, *methods_of(kind)))}")
        if source := self._source(namespace):
            self._rely_on(namespace, source)
            if namespace.get(kind.__qualname__, kind) is not kind and kind.__module__ in imports.repeated:
                # It comes from an earlier import of the module.
                self._oldest_ns = min(self._oldest_ns, imports.moments({})[-1].time_ns)
            self._add_inputs(namespace, label, source.index.inputs.get(kind.__qualname__, []))
            for body in source.index.classes.get(kind.__qualname__, ()):
                self._add_statements(namespace, label, body)

    def _add_statements(self, namespace: Namespace, label: str, statements: Iterable[ast.stmt]) -> None:
        for number, statement in enumerate(statements):
            # One block may set hundreds of variables.
            if (key := (id(namespace), statement)) not in self._dumps:
                self._dumps[key] = ast.dump(statement)
                self.words.update(words_in(statement))
                for path in (*paths_in(statement), *quoted_paths(statement, namespace)):
                    self._add_global(namespace, path)
            self._parts.add(f"{label}#{number}:{self._dumps[key]}")

    def _add_value(self, namespace: Namespace, name: str, label: str) -> None:
        self.bindings.add(namespace, name)
        if (value := namespace.get(name, ABSENT)) is not ABSENT:
            self._parts.add(f"{label}={self._describer.text(value)}")

    def _add_global(self, namespace: Namespace, path: Path, is_written: bool = False) -> None:
        """`is_written`: the function that reads the variable also changes it."""
        resolve_lazy(namespace, path)
        name, value = path[0], namespace.get(path[0], ABSENT)
        is_module, is_own = (
            issubclass(type(value), ModuleType),
            str(type(value).__module__).startswith("shmcache."),
        )
        if (id(namespace), path) in self._visited or is_own or name in ("__name__", "__spec__"):
            return
        self._visited.add((id(namespace), path))
        self.places += steps_of(namespace, path)
        self.packages.add(_package(value))
        for quoted in alias_paths(value, namespace):
            self._add_global(namespace, quoted)
        label = _label(namespace, name)
        if name == "__file__" and (file := file_of(namespace)):
            # The code may read files next to it, which differ from one directory to another.
            if not self._is_input:
                self._parts.add(os.path.realpath(file))
        elif is_mock(value):
            self.bindings.add(namespace, name)
        elif is_module:
            self._add_value(namespace, name, label)
            if path[1:] and is_application(vars(value), self._package):
                self._add_global(vars(value), path[1:])
            if is_program(namespace):
                self._pending.append((namespace, path))
        elif is_program(namespace):
            self._pending.append((namespace, path))
        elif not self._is_first(namespace, path[:1]):
            return
        elif source := self._source(namespace):
            self._add_from_source(namespace, source, name, label)
        elif _is_code(value) or value is ABSENT or (type(value) in SCALARS and not is_written):
            self._add_value(namespace, name, label)
        elif not is_written:
            is_data = type(value) in _CONTAINERS or hasattr(type(value), "__array__")
            self._parts.add(
                f"{label}={(Describer(self._package) if is_data else self._describer).text(value)}"
            )
            self.is_reusable = False

    def _is_first(self, namespace: Namespace, path: Path) -> bool:
        count = len(self._settled)
        self._settled.add((id(namespace), path))
        return len(self._settled) > count

    def _add_from_source(self, namespace: Namespace, source: Source, name: str, label: str) -> None:
        index, value = source.index, namespace.get(name, ABSENT)
        assignments, is_code = index.assignments.get(name, []), _is_code(value)
        self._add_statements(namespace, label, assignments + ([] if is_code else index.changes.get(name, [])))
        is_defined = (is_code or value is ABSENT) and not assignments
        is_imported = not is_code and self._add_imports(namespace, index, name)
        # What `import *` or a loop sets counts by its value too: it may be a setting from the environment.
        is_described = name in index.imports or (
            self._is_input and not assignments and (is_imported or name in index.targets)
        )
        is_live = is_code or (not is_described and all(map(_is_literal, assignments)))
        is_live &= name not in index.variables
        if not (is_defined or is_program(namespace)):
            if not (is_live and type(value) in SCALARS):
                stars = index.influences.get("*", []) if is_imported and name not in index.imports else []
                self._add_inputs(namespace, label, index.influences.get(name, []) + stars)
            if literal := None if is_code or is_imported else literal_of(namespace, index, name):
                return self._add_literal(namespace, source, name, literal, is_live)
        if is_live:
            self._add_value(namespace, name, label)
        if not is_defined and not (is_live and type(value) in SCALARS):
            self._rely_on(namespace, source)

    def _add_imports(self, namespace: Namespace, index: Index, name: str) -> bool:
        """Follows the variable into the modules that it may come from. False if it is not imported."""
        named, value = index.imports.get(name, []), namespace.get(name, ABSENT)
        is_imported = bool(named)
        for module, original in named + index.imports.get("*", []):
            with contextlib.suppress(ImportError, KeyError):
                origin = vars(sys.modules[importlib.util.resolve_name(module, namespace.get("__package__"))])
                if not is_application(origin, self._package):
                    continue
                if original != "*":
                    # The module of a branch that was not taken is loaded only in some processes.
                    is_taken = len(named) == 1 or origin.get(original) is value or name in index.assignments
                    if name not in index.variables and (is_taken or origin["__name__"] in imports.repeated):
                        self._add_global(origin, (original,))
                elif name in origin and not is_program(namespace):
                    is_imported |= self._is_input or type(value) not in SCALARS
                    if is_imported or name in index.assignments:
                        self._inputs.append(partial(self._add_global, origin, (name,)))
        return is_imported

    def _add_inputs(self, namespace: Namespace, label: str, statements: list[ast.stmt]) -> None:
        if statements and not is_program(namespace):
            self._inputs.append(partial(self._add_statements, namespace, f"{label}:inputs", statements))

    def _add_literal(
        self, namespace: Namespace, source: Source, name: str, literal: Literal, is_live: bool
    ) -> None:
        """The statements stand for the value that they give, so only another live value adds anything."""
        value, label = namespace.get(name), _label(namespace, name)
        if is_live and type(value) in SCALARS:
            has_grown = type(value) in (int, float) and value != literal.value and not source.doubt
            if has_grown and is_counter(name, namespace, self._package):
                self._parts.add(f"{label}={self._describer.text(literal.value)}")
            else:
                self._add_value(namespace, name, label)
            return
        if is_live:
            self._add_value(namespace, name, label)
        text = plain_text(value)
        if text is None or text != plain_text(literal.value):
            if text is None or may_vary(literal, namespace, source.index, self._package):
                self._rely_on(namespace, source)
            else:
                self._parts.add(f"{label} is {text}")

    def _rely_on(self, namespace: Namespace, source: Source) -> None:
        """Only the module's statements tell what one of its values is."""
        if source.doubt:
            _log.debug("shmcache: %s may have changed since it was imported", file_of(namespace))
            self._parts.add(f"imported {source.doubt}")
        if source.moments and is_registered(namespace) and not is_program(namespace):
            self._oldest_ns = min(self._oldest_ns, source.moments[-1].time_ns)

    def _add_reloads(self) -> None:
        """A module keeps what it has derived from the former version of a reloaded one."""
        for namespace in self._modules.values():
            name, source = str(namespace.get("__name__")), self.sources[id(namespace)]
            if name in RELOADING:
                self._watch(RELOADING, name)
                self._parts.add(os.urandom(16).hex())
            elif source and name in imports.repeated and source.changed_ns > self._oldest_ns:
                self._parts.add(f"reloaded {source.moments[0].mark}")

    def _add_settings(self) -> None:
        """By name, which also covers `getattr(settings, "VAT", 0)` and an import inside a function."""
        sources = {"config": read_config(self.words, (one.get(name) for one, name in self.places))}
        if SETTINGS_MODULE in self.words or any(is_settings(one.get(name)) for one, name in self.places):
            sources["settings"] = read_settings(self.words)
        for source, (values, places) in sources.items():
            for name, value in values.items():
                self._add_data(f"{source}.{name}={read(f'{source}.{name}', value, self._package).text}")
            for variables, name in places:
                self._watch(variables, name)

    # --- scripts and notebooks ----------------------------------------------------------------------
    def _add_data(self, text: str) -> None:
        self._parts.add(text)
        self._values.add(text)

    def _watch(self, variables: Variables, name: str) -> None:
        self.bindings.add(variables, name)
        self.variables.add(variables, name)

    def _add_variable(self, namespace: Namespace, path: Path) -> None:
        name, source = path[0], self._source(namespace)
        value, label = namespace.get(name, ABSENT), _label(namespace, name)
        if name in self._omits:
            return
        if (id(namespace), name) in self._rebound:
            # A counter, or an object that the code creates at its first use.
            if source:
                self._add_from_source(namespace, source, name, label)
            return
        # `frame.add(1)` looks like a change, and is none.
        is_modified = (id(namespace), name) in self._modified and not hasattr(type(value), "__array__")
        if is_modified and (id(namespace), name) not in self._consulted and type(value) in _CONTAINERS:
            # A log that the code only writes.
            if source:
                self._add_from_source(namespace, source, name, label)
            return
        if self._is_first(namespace, path[:1]):
            is_named = _is_code(value) or issubclass(type(value), ModuleType) or value is ABSENT
            is_assigned = source is None or name in source.index.variables or name in source.index.targets
            if is_assigned or not is_named:
                self._watch(namespace, name)
            if issubclass(type(value), ModuleType):
                pass
            elif is_named or (type(value) not in SCALARS and is_library_export(value, self._package)):
                self._add_code(namespace, source, name)
            elif type(value) in SCALARS:
                if source and all(map(_is_literal, source.index.assignments.get(name, ()))):
                    self._add_from_source(namespace, source, name, label)
                self._add_data(f"{label}={self._describer.text(value)}")
            elif not self._add_object(label, value, is_modified, self._tallies(namespace, name)):
                self._add_origin(namespace, source, name)
        if not is_modified and type(value) not in SCALARS:
            self._add_attributes(namespace, path)

    def _tallies(self, namespace: Namespace, name: str) -> set[str]:
        paths = (path for address, path in self._visited if address == id(namespace) and path[0] == name)
        return tallies_of(namespace.get(name), [path[1] for path in paths if path[1:]], self._package)

    def _add_object(
        self, label: str, value: object, is_modified: bool = False, tallies: Collection[str] = ()
    ) -> bool:
        """False if its contents do not say all about it. `tallies`: attributes that count as first seen."""
        if is_modified or tallies:
            self._add_data(
                f"{label}={self._describer.text(type(value))} {first_text(label, value, self._package)}"
            )
        if is_modified:
            return type(value) in _CONTAINERS
        reading = read(label, value, self._package, tallies)
        self._add_data(f"{label}={reading.text}")
        for definition in reading.describer.definitions:
            self._describer.text(definition)
        self.is_reusable &= reading.is_opaque
        return reading.is_complete

    def _add_code(self, namespace: Namespace, source: Source | None, name: str) -> None:
        """A function or class counts with the objects that it holds, such as a default argument."""
        value, label = namespace.get(name, ABSENT), _label(namespace, name)
        if source:
            self._add_from_source(namespace, source, name, label)
        self._add_value(namespace, name, label)
        if value is ABSENT or is_library_export(value, self._package):
            return
        shallow = Describer(self._package, reads_objects=False, reads_variables=False)
        shallow.text(value)
        held = [one for one in shallow.objects if wrapped_by(one) is None and not is_mock(one)]
        are_read = [
            self._add_object(f"{label}:{n}", one, id(one) in shallow.modified) for n, one in enumerate(held)
        ]
        if not all(are_read):
            self._add_origin(namespace, source, name)
        if issubclass(type(value), type):
            if source:
                self._add_statements(namespace, f"{label}:changes", source.index.changes.get(name, ()))
            elif cell := cell_with(namespace, name):
                # Pydantic and attrs keep the defaults of fields elsewhere than in the class's attributes.
                for body in cell.index.classes.get(name, ()):
                    self._add_statements(namespace, label, body)

    def _add_origin(self, namespace: Namespace, source: Source | None, name: str) -> None:
        """A connection cannot be read, but the statement that has opened it says where it leads."""
        label = _label(namespace, name)
        if source and name in source.index.variables:
            # A function assigns it, most likely from the command line.
            self._add_data(f"{label}:{sys.argv[1:]}")
        if origin := source or cell_with(namespace, name):
            statements = [*origin.index.assignments.get(name, ()), *origin.index.contexts.get(name, ())]
            self._values.update(map(ast.dump, statements))
            self._add_statements(namespace, f"{label}:origin", statements)
        if source:
            self._add_from_source(namespace, source, name, label)

    def _add_attributes(self, namespace: Namespace, path: Path) -> None:
        """`args.rate` counts also if the rest of `args` cannot be read, and a loop may assign it."""
        root = namespace.get(path[0])
        if root is sys and path[1:2] == ("argv",):
            self._add_data(f"argv={sys.argv[1:]}")
        if issubclass(type(root), ModuleType) or is_library_export(root, self._package):
            return
        self._objects.append((namespace, path))
        if len(path) == 2 and path[1] in self._tallies(namespace, path[0]):
            return
        for variables, name in list(steps_of(namespace, path))[1:]:
            if type(value := variables.get(name, ABSENT)) in SCALARS:
                self._add_data(f"{_label(namespace, '.'.join(path))}={self._describer.text(value)}")

    def _watch_members(self) -> None:
        if not self._objects:
            return
        functions = [one for one in self._describer.definitions if isinstance(one, FunctionType)]
        members = Members(functions[:FINGERPRINT_DEFINITIONS_MAX], self.words, self._package)
        places: list[tuple[Variables, str]] = []
        for namespace, path in self._objects:
            places += self._settings_on(namespace, path)
        for namespace, name in {(id(one), path[0]): (one, path[0]) for one, path in self._objects}.values():
            places += members.of(namespace.get(name), (id(namespace), name) in self._unpacked)
        for variables, name in {(id(one), name): (one, name) for one, name in places}.values():
            self._watch(variables, name)

    def _settings_on(self, namespace: Namespace, path: Path) -> Iterator[tuple[Variables, str]]:
        """The attributes of a path, up to one that the code or a method that it calls assigns."""
        owner = namespace.get(path[0])
        for at, (variables, name) in enumerate(list(steps_of(namespace, path))[1:], 1):
            value = variables.get(name, ABSENT)
            if value is ABSENT or hasattr(type(value), "__get__"):
                return
            named = [one[at] for _, one in self._objects if one[:at] == path[:at] and one[at:]]
            if (id(namespace), path[: at + 1]) in self._assigned or name in stored_by_methods(owner, named):
                return
            yield variables, name
            owner = value


_cache: dict[object, Reach] = {}
on_expiry(_cache.clear)


def reach_of(
    roots: Sequence[Definition],
    package: str,
    sources: dict[int, Source | None],
    omits: Collection[str] = (),
) -> Reach:
    """`sources`, by the `id` of a module's globals, has files that were read earlier: a file may have changed
    since it was imported. The result is cached for closures that are decorated again in each request.
    """
    addresses = [
        (id(one.__code__), id(one.__globals__)) if isinstance(one, FunctionType) else id(one) for one in roots
    ]
    key = package, *addresses, *sources.values(), *omits
    if (reach := _cache.get(key)) is None or not reach.bindings.is_current():
        if len(_cache) >= FINGERPRINT_CACHE_ENTRIES:
            _cache.clear()
        _cache.pop(key, None)
        follow_cells()
        reach = Reach(roots, package, dict(sources), omits)
        if reach.is_reusable:
            _cache[key] = reach
    return reach
