"""Facts about a module's source: whether it belongs to the application, and which statements set a name.

A global variable of an imported module counts by the statements that set it, not by its value.
`RATE = 2` then differs from `RATE = 3`, while `STARTED = time.time()` is the same in all processes.
"""

import ast
import contextlib
import os
import sys
import traceback
import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from types import CodeType
from typing import Any, Final

from ...limits import FINGERPRINT_SOURCES_MAX
from .bytecode import Path
from .imports import Moment, imports

Namespace = Mapping[str, Any]
"""A module's global variables."""

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
PARSED_AS: Final = "<shmcache fingerprint>"
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_BLOCKS: Final = (ast.If, ast.For, ast.While, ast.With, ast.Try, ast.Match)


def module_name(name: object) -> str:
    """multiprocessing gives a script another name in the processes that it spawns."""
    return "__main__" if name == "__mp_main__" else str(name)


def package_of(namespace: Namespace) -> str:
    return module_name(namespace.get("__name__")).partition(".")[0]


def file_of(namespace: Namespace) -> str | None:
    path = namespace.get("__file__")
    return str(path) if isinstance(path, str | os.PathLike) and not str(path).startswith("<") else None


def is_application(namespace: Namespace, package: str = "") -> bool:
    """False for shmcache, the standard library, extensions, and installed packages other than `package`."""
    own, path = package_of(namespace), file_of(namespace)
    if own == "shmcache":
        return False
    if path is None:
        return own not in sys.stdlib_module_names
    if path.endswith(".so"):
        return False
    if "/site-packages/" in path or "/dist-packages/" in path:
        return own == package
    return not path.startswith(_STANDARD_LIBRARY)


def is_program(namespace: Namespace) -> bool:
    """Whether these are the globals of the running script or of a notebook."""
    return module_name(namespace.get("__name__")) == "__main__" or "_ih" in namespace


def is_test(kind: type) -> bool:
    """Whether a class is defined in a module of tests, by the naming rules of pytest and unittest."""
    return is_test_module(str(kind.__module__))


@lru_cache(FINGERPRINT_SOURCES_MAX)
def is_test_module(name: str) -> bool:
    parts = name.split(".")
    return any(
        one in ("tests", "conftest") or one.startswith("test_") or one.endswith("_test") for one in parts
    )


def paths_in(node: ast.AST) -> Iterator[Path]:
    """The variables that a statement reads."""
    attributes: list[str] = []
    while isinstance(node, ast.Attribute):
        attributes.insert(0, node.attr)
        node = node.value
    if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
        yield node.id, *attributes
    for child in ast.iter_child_nodes(node):
        yield from paths_in(child)


def words_in(statement: ast.stmt) -> Iterator[str]:
    """Its strings, and the names of its attributes."""
    for node in ast.walk(statement):
        match node:
            case ast.Constant(value=str(word)) | ast.Attribute(attr=word):
                yield word


def _statements(node: ast.AST) -> Iterator[ast.stmt]:
    """Those of a module or class, also inside `if`, `try`, `with` and loops."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.stmt):
            yield child
        if not isinstance(child, (ast.expr, ast.ClassDef, *_FUNCTIONS)):
            yield from _statements(child)


def _header(node: ast.ClassDef) -> Iterator[ast.stmt]:
    """The generic bases and the keywords of `class Orders(Page[Order], strict=True)`, as fields."""
    for base in node.bases:
        if isinstance(base, ast.Subscript):
            yield ast.AnnAssign(ast.Name("__base__", ast.Store()), base, simple=1)
    for keyword in node.keywords:
        yield ast.Assign([ast.Name(keyword.arg or "**", ast.Store())], keyword.value)


def _root(node: ast.expr) -> str:
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else ""


def _affected(node: ast.AST, functions: Mapping[str, ast.AST]) -> Iterator[str]:
    """The variables that a module-level statement may set or change."""
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef() | ast.Lambda() | ast.comprehension():
            return
        case ast.Name() | ast.Attribute() | ast.Subscript() if not isinstance(node.ctx, ast.Load):
            yield _root(node)
        case ast.alias():
            yield node.asname or node.name
        case ast.Expr(value=ast.Call() as call):
            yield from map(_root, (call.func, *call.args, *(keyword.value for keyword in call.keywords)))
            while isinstance(call.func, ast.Attribute) and isinstance(call.func.value, ast.Call):
                yield _root((call := call.func.value).func)
            for statement in getattr(functions.get(_root(call.func)), "body", ()):
                yield from _affected(statement, {})
    for child in ast.iter_child_nodes(node):
        yield from _affected(child, functions)


def _affected_by_calls(statement: ast.stmt, functions: Mapping[str, ast.stmt]) -> Iterator[str]:
    """The variables that the module's functions may change if the statement calls them, directly or not."""
    nodes: list[ast.AST] = [statement]
    changed: dict[str, set[str]] = {}
    for node in nodes:
        if isinstance(node, ast.Call) and isinstance(called := functions.get(_root(node.func)), _FUNCTIONS):
            if called.name not in changed:
                changed[called.name] = {name for one in called.body for name in _affected(one, {})}
                nodes += called.body
                yield from changed[called.name]
            if any(
                isinstance(one, ast.arg) and one.arg in changed[called.name] for one in ast.walk(called.args)
            ):
                yield from map(_root, (*node.args, *(keyword.value for keyword in node.keywords)))
        if not isinstance(node, (*_FUNCTIONS, ast.Lambda)):
            nodes += ast.iter_child_nodes(node)


@dataclass
class Index:
    assignments: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    changes: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """Statements such as `USERS[1] = "ann"` and `USERS.update(more)`."""
    imports: defaultdict[str, list[tuple[str, str]]] = field(default_factory=lambda: defaultdict(list))
    """For each `from module import name`: the module, with any leading dots, and the name there, or `*`."""
    classes: defaultdict[str, list[list[ast.stmt]]] = field(default_factory=lambda: defaultdict(list))
    """By qualified name: the assignments in each definition of the class, and its header."""
    variables: set[str] = field(default_factory=set)
    """Names in `global` statements. Their values change while the program runs."""
    contexts: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """For `with connect(url) as name`: the expression."""
    targets: set[str] = field(default_factory=set)
    """Names that an assignment, a loop or a `with` sets."""
    influences: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """The other statements that decide a value: a whole `if`, loop, `with` or `try`, and `fill(TABLE)`."""
    inputs: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """By qualified name: the conditions and loops in a class, and the default arguments of a function."""

    def add_influences(self, body: list[ast.stmt]) -> None:
        """After `add` has seen all statements."""
        functions = {one.name: one for one in body if isinstance(one, _FUNCTIONS)}
        tables = *self.assignments.items(), *self.changes.items()
        known = {(name, one) for name, statements in tables for one in statements}
        values = [
            (name, getattr(one, "value", None)) for name, ones in self.assignments.items() for one in ones
        ]
        # Only for these do indirect changes count. Otherwise a logger would depend on an application factory.
        containers = {name for name, value in values if isinstance(value, ast.Dict | ast.List | ast.Set)}
        aliases = {
            name: _root(value) for name, value in values if isinstance(value, ast.Name | ast.Subscript)
        }
        for statement in body:
            match statement:
                case ast.Import() | ast.ImportFrom():
                    continue
                case ast.If(test=test, orelse=[]) if ast.unparse(test) == "__name__ == '__main__'":
                    continue
            direct, indirect = (
                set(_affected(statement, functions)),
                set(_affected_by_calls(statement, functions)),
            )
            changed = (name for name in direct | indirect if statement not in self.assignments.get(name, ()))
            indirect |= {aliases.get(name, "") for name in changed}
            for name in direct | (indirect & containers):
                if (name, statement) not in known:
                    self.influences[name].append(statement)

    def add(self, statement: ast.stmt) -> None:
        match statement:
            case ast.Assign(targets=targets):
                self._add_targets(statement, targets)
            case ast.AnnAssign(target=target) | ast.AugAssign(target=target):
                self._add_targets(statement, [target])
            case ast.Expr(value=ast.Call(func=ast.Attribute() as method)):
                self.changes[_root(method)].append(statement)
            case ast.ImportFrom(module=module, names=names, level=level):
                origin = "." * level + (module or "")
                for alias in names:
                    self.imports[alias.asname or alias.name].append((origin, alias.name))
            case ast.With(items=items):
                for item in items:
                    if isinstance(item.optional_vars, ast.Name):
                        self.contexts[item.optional_vars.id].append(ast.Expr(item.context_expr))
                        self.targets.add(item.optional_vars.id)
            case ast.For(target=target):
                self.targets |= {node.id for node in ast.walk(target) if isinstance(node, ast.Name)}
            case ast.ClassDef():
                self._add_class(statement, statement.name)
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                self._add_defaults(statement.args, statement.name)

    def _add_defaults(self, arguments: ast.arguments, name: str) -> None:
        self.inputs[name] += [ast.Expr(one) for one in (*arguments.defaults, *arguments.kw_defaults) if one]

    def _add_targets(self, statement: ast.stmt, targets: list[ast.expr]) -> None:
        for target in targets:
            if isinstance(target, ast.Tuple | ast.List):
                self._add_targets(statement, target.elts)
            else:
                table = self.assignments if isinstance(target, ast.Name) else self.changes
                table[_root(target)].append(statement)
                self.targets |= {target.id} if isinstance(target, ast.Name) else set()

    def _add_class(self, node: ast.ClassDef, name: str) -> None:
        body = list(_statements(node))
        assignments = [one for one in body if isinstance(one, ast.Assign | ast.AnnAssign)]
        self.classes[name].append([*assignments, *_header(node)])
        self.inputs[name] += [one for one in node.body if isinstance(one, _BLOCKS)]
        for nested in body:
            if isinstance(nested, ast.ClassDef):
                self._add_class(nested, f"{name}.{nested.name}")
            elif isinstance(nested, _FUNCTIONS):
                self._add_defaults(nested.args, f"{name}.{nested.name}")


class Source:
    """A module's text, which is parsed when it is first needed."""

    def __init__(self, text: bytes, moments: tuple[Moment, ...] = (), changed_ns: int = 0) -> None:
        """`moments`: see `imports.moments`. `changed_ns`: see `imports.change_time_ns`."""
        self.text, self.moments, self.changed_ns = text, moments, changed_ns
        self.doubt = next((one.mark for one in moments if one.time_ns < changed_ns), "")
        """Empty if this is the text that was imported. Otherwise it stands for the unknown text."""

    @cached_property
    def trusted(self) -> "Source":
        source = Source(self.text, self.moments, self.changed_ns)
        source.doubt = ""
        return source

    @cached_property
    def code(self) -> CodeType | None:
        try:
            return compile(self.parse(), PARSED_AS, "exec", dont_inherit=True)
        except SyntaxError, ValueError, RecursionError:
            return None

    def parse(self) -> ast.Module:
        # The import has already reported these warnings.
        warnings.filterwarnings("ignore", module=PARSED_AS)
        try:
            return ast.parse(self.text, PARSED_AS)
        except SyntaxError, ValueError, RecursionError:
            return ast.Module([], [])

    @cached_property
    def index(self) -> Index:
        index, tree = Index(), self.parse()
        for statement in _statements(tree):
            index.add(statement)
        with contextlib.suppress(RecursionError):
            index.add_influences(tree.body)
        if b"global" in self.text:
            declarations = (node for node in ast.walk(tree) if isinstance(node, ast.Global))
            index.variables = {name for node in declarations for name in node.names}
        if b":=" in self.text:
            tests = (one.test for one in _statements(tree) if isinstance(one, ast.If | ast.While))
            index.targets.update(*(_affected(test, {}) for test in tests))
        return index


@lru_cache(FINGERPRINT_SOURCES_MAX)
def _read(path: str, moments: tuple[Moment, ...], *_status: int) -> Source:
    with open(path, "rb") as file:
        return Source(file.read(), moments, imports.change_time_ns(path))


@lru_cache(1)
def _command() -> Source:
    return Source(os.fsencode(sys.orig_argv[sys.orig_argv.index("-c") + 1]))


@lru_cache(FINGERPRINT_SOURCES_MAX)
def _cell(text: str) -> Source:
    return Source(text.encode("utf-8", "replace"))


def cell_with(namespace: Namespace, name: str) -> Source | None:
    """The last cell in IPython's history that sets this name."""
    history = namespace.get("_ih")
    for text in reversed(history) if isinstance(history, list) else ():
        if isinstance(text, str) and name in text:
            cell = _cell(text)
            if name in cell.index.targets or name in cell.index.classes:
                return cell
    return None


def _is_running(source: Source, namespace: Namespace) -> bool:
    """Whether a thread is executing this very text as the module's body."""
    frames = (frame for top in sys._current_frames().values() for frame, _ in traceback.walk_stack(top))
    bodies = (one.f_code for one in frames if one.f_globals is namespace and one.f_code.co_name == "<module>")
    return any(code == source.code for code in bodies)


def source_of(namespace: Namespace) -> Source | None:
    """None for a notebook, for `exec`, and for a module whose file cannot be read."""
    if (path := file_of(namespace)) is None:
        is_command = sys.argv[:1] == ["-c"] and "-c" in sys.orig_argv[:-1] and "_ih" not in namespace
        return _command() if is_command and namespace is vars(sys.modules["__main__"]) else None
    try:
        status = os.stat(path)
        source = _read(path, imports.moments(namespace), status.st_ino, status.st_ctime_ns, status.st_size)
    except OSError:
        return None
    return source.trusted if source.doubt and _is_running(source, namespace) else source
