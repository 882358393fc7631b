"""Facts about a module's source: whether it belongs to the application, and which statements set a name.

A global variable of an imported module counts by the statements that set it, not by its value.
`RATE = 2` then differs from `RATE = 3`, while `STARTED = time.time()` is the same in all processes.
"""

import ast
import os
import sys
import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import Any, Final

from ...limits import FINGERPRINT_SOURCES_MAX
from .bytecode import Path

Namespace = Mapping[str, Any]
"""A module's global variables."""

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
_PARSED_AS: Final = "<shmcache fingerprint>"
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)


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


def _root(node: ast.expr) -> str:
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else ""


@dataclass
class Index:
    assignments: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    changes: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """Statements such as `USERS[1] = "ann"` and `USERS.update(more)`."""
    imports: dict[str, tuple[str, str]] = field(default_factory=dict)
    """For `from module import name`: the module, with leading dots if it is relative, and the name there."""
    classes: defaultdict[str, list[list[ast.stmt]]] = field(default_factory=lambda: defaultdict(list))
    """By qualified name: the assignments in each definition of the class."""
    variables: set[str] = field(default_factory=set)
    """Names in `global` statements. Their values change while the program runs."""
    contexts: defaultdict[str, list[ast.stmt]] = field(default_factory=lambda: defaultdict(list))
    """For `with connect(url) as name`: the expression."""
    targets: set[str] = field(default_factory=set)
    """Names that an assignment, a loop or a `with` sets."""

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
                self.imports |= {alias.asname or alias.name: (origin, alias.name) for alias in names}
            case ast.With(items=items):
                for item in items:
                    if isinstance(item.optional_vars, ast.Name):
                        self.contexts[item.optional_vars.id].append(ast.Expr(item.context_expr))
                        self.targets.add(item.optional_vars.id)
            case ast.For(target=target):
                self.targets |= {node.id for node in ast.walk(target) if isinstance(node, ast.Name)}
            case ast.ClassDef():
                self._add_class(statement, statement.name)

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
        self.classes[name].append([one for one in body if isinstance(one, ast.Assign | ast.AnnAssign)])
        for nested in body:
            if isinstance(nested, ast.ClassDef):
                self._add_class(nested, f"{name}.{nested.name}")


class Source:
    """A module's text, which is parsed when it is first needed."""

    def __init__(self, text: bytes) -> None:
        self._text = text

    @cached_property
    def index(self) -> Index:
        index = Index()
        # The import has already reported these warnings.
        warnings.filterwarnings("ignore", module=_PARSED_AS)
        try:
            tree = ast.parse(self._text, _PARSED_AS)
        except (SyntaxError, ValueError, RecursionError):
            return index
        for statement in _statements(tree):
            index.add(statement)
        if b"global" in self._text:
            declarations = (node for node in ast.walk(tree) if isinstance(node, ast.Global))
            index.variables = {name for node in declarations for name in node.names}
        return index


@lru_cache(FINGERPRINT_SOURCES_MAX)
def _read(path: str, _modified_ns: int, _size: int) -> Source:
    with open(path, "rb") as file:
        return Source(file.read())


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


def source_of(namespace: Namespace) -> Source | None:
    """None for a notebook, for `exec`, and for a module whose file cannot be read."""
    if (path := file_of(namespace)) is None:
        is_command = sys.argv[:1] == ["-c"] and "-c" in sys.orig_argv[:-1] and "_ih" not in namespace
        return _command() if is_command and namespace is vars(sys.modules["__main__"]) else None
    try:
        status = os.stat(path)
        return _read(path, status.st_mtime_ns, status.st_size)
    except OSError:
        return None
