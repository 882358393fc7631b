"""Global variables that a module derives from literals. Their live values can be compared with the source."""

import ast
import builtins
import re
import sys
from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ..._engine import is_interrupt
from ...limits import FINGERPRINT_OBJECTS_MAX, FINGERPRINT_SOURCES_MAX
from .contents import SCALARS, Describer
from .sources import PARSED_AS, Index, Namespace, is_application, paths_in, source_of
from .watches import attributes_of

_PURE: Final = {
    *("abs", "bool", "dict", "enumerate", "float", "frozenset", "int", "len", "list", "max", "min"),
    *("round", "set", "sorted", "str", "sum", "tuple", "zip"),
}
"""Without `range`, with which a short statement can compute for minutes."""
_READERS: Final = ("get", "items", "keys", "values", "index", "count")


class Literal(NamedTuple):
    value: object
    """What the statements give."""
    names: set[str]
    """The variable and its inputs."""


def _without_annotation(statement: ast.stmt) -> ast.stmt:
    if not isinstance(statement, ast.AnnAssign):
        return statement
    plain = ast.Assign([statement.target], statement.value) if statement.value else ast.Pass()
    return ast.copy_location(plain, statement)


def literal_of(namespace: Namespace, index: Index, name: str) -> Literal | None:
    """Evaluates its statements again, with nothing but literals and pure built-in functions in scope."""
    names, pending, statements = set[str](), [name], dict[tuple[int, int], ast.stmt]()
    while pending:
        if (one := pending.pop()) in names or one not in namespace:
            continue
        if one in index.variables or one in index.influences or one not in index.assignments:
            return None
        if not _is_plain(namespace[one]):
            return None
        names.add(one)
        for statement in index.assignments[one] + index.changes.get(one, []):
            statements[statement.lineno, statement.col_offset] = statement
            pending += (path[0] for path in paths_in(_without_annotation(statement)))
    scope = _evaluated(tuple(statements[at] for at in sorted(statements)))
    return Literal(scope[name], names) if name in scope else None


@lru_cache(FINGERPRINT_SOURCES_MAX)
def _evaluated(statements: tuple[ast.stmt, ...]) -> Namespace:
    scope: dict[str, Any] = {"__builtins__": {one: getattr(builtins, one) for one in _PURE}}
    try:
        exec(compile(ast.Module(list(map(_without_annotation, statements)), []), PARSED_AS, "exec"), scope)
    except Exception as error:
        if not isinstance(error, NameError | KeyError) and is_interrupt(error):
            raise
        return {}
    return scope


def _is_plain(value: object) -> bool:
    """Whether it has only scalars and built-in containers. A lazily filled table may hold anything."""
    parts: list[Any] = [value]
    for part in parts:
        if (
            type(part) in (tuple, list, set, frozenset, dict)
            and len(parts) + len(part) < FINGERPRINT_OBJECTS_MAX
        ):
            parts += [*part, *part.values()] if type(part) is dict else part
        elif type(part) not in SCALARS:
            return False
    return True


def plain_text(value: object) -> str | None:
    if not _is_plain(value):
        return None
    describer = Describer("")
    text = describer.text(value)
    return None if describer.is_truncated else text


def _uses(names: Collection[str], home: Namespace, package: str, suffix: str = "") -> Iterator[list[ast.AST]]:
    """Each mention of these names in the loaded application: its node, and the nodes around it.

    `suffix`: a module is parsed only if this pattern follows a name in it.
    """
    pattern = re.compile(f"(?:{'|'.join(names)}){suffix}".encode())
    modules = (attributes_of(module) for module in list(sys.modules.values()))
    for namespace in (home, *(one for one in modules if one and one is not home)):
        source = source_of(namespace) if is_application(namespace, package) else None
        if source is None or not pattern.search(source.text):
            continue
        chains: list[list[ast.AST]] = [[source.parse()]]
        while chains:
            chain = chains.pop()
            chains += ([child, *chain] for child in ast.iter_child_nodes(chain[0]))
            match chain[0]:
                case ast.Name(id=name) | ast.Attribute(attr=name) | ast.alias(name=name, asname=str()):
                    if name in names:
                        yield chain


def _depth(value: Any) -> int:
    """How many subscripts lead past all of its mutable containers."""
    if type(value) not in (tuple, list, dict, set):
        return 0
    inner = max(map(_depth, list(value.values() if type(value) is dict else value)), default=0)
    return inner + bool(inner or type(value) is not tuple)


def _is_in_function(chain: list[ast.AST]) -> bool:
    return any(isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) for one in chain)


def _only_reads(chain: list[ast.AST], depth: int) -> bool:
    if not isinstance(getattr(chain[0], "ctx", None), ast.Load):
        return False
    match chain[1]:
        case ast.Subscript() if depth:
            return _only_reads(chain[1:], depth - 1)
        case ast.Attribute(attr=method) if method in _READERS:
            return depth <= 1
        case ast.Call(func=ast.Name(id=function)) if function in _PURE:
            return depth <= 1
        case ast.For() | ast.comprehension():
            return depth <= 1
    return not depth or isinstance(chain[1], ast.Compare | ast.FormattedValue)


def _sets_literal(chain: list[ast.AST]) -> bool:
    """As the top-level statement `config.VAT["de"] = 7`, which has the same effect in every process."""
    match statement := chain[-2]:
        case ast.Assign(targets=[_], value=value) | ast.AugAssign(value=value):
            return len(list(paths_in(statement))) <= 1 and not any(paths_in(value))
        case ast.Expr(value=ast.Call(func=method)) if method in chain:
            return len(list(paths_in(statement))) == 1
    return False


def may_vary(literal: Literal, namespace: Namespace, index: Index, package: str) -> bool:
    """Whether any code can change the value while the program runs, or passes it to code that can."""
    depth = max(_depth(namespace.get(name)) for name in literal.names)
    own = {ast.dump(one) for name in literal.names for one in index.assignments[name]}

    def is_definition(chain: list[ast.AST]) -> bool:
        # `A = B = {}` gives the value a second name.
        return len(getattr(chain[-2], "targets", ())) < 2 and ast.dump(chain[-2]) in own

    return not all(
        _only_reads(chain, depth) or _sets_literal(chain) or is_definition(chain)
        for chain in _uses(literal.names, namespace, package)
    )


def is_counter(name: str, namespace: Namespace, package: str) -> bool:
    """Whether functions have `module.name += ...`, and nothing else assigns such an attribute."""
    module, is_counted = str(namespace.get("__name__")).rpartition(".")[2], False
    for chain in _uses([name], namespace, package, r"\s*(?:[,:].*|[-+*/]*)="):
        match chain:
            case [ast.Attribute(value=ast.Name(id="self")), *_]:
                pass
            case [ast.Attribute(value=owner, ctx=ast.Store()), ast.AugAssign(op=ast.Add()), *_]:
                if not _is_in_function(chain):
                    return False
                is_counted |= ast.unparse(owner).rpartition(".")[2] == module
            case [ast.Attribute(ctx=ast.Store()), *_]:
                return False
    return is_counted
