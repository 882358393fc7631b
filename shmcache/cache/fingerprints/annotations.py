"""What annotations refer to: the names in quotes, and the methods behind calls such as `self.taxes.vat()`."""

import ast
import contextlib
import re
import sys
import typing
from annotationlib import Format, call_evaluate_function, get_annotations
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from types import FunctionType
from typing import Any, Final

from ..._engine import is_interrupt
from .bytecode import Path
from .contents import methods_of, namespace_of, wrapped_by
from .sources import PARSED_AS, Namespace, is_application, paths_in
from .watches import steps_of

_LAZY_PARTS: Final[dict[type, tuple[str, ...]]] = {
    typing.TypeAliasType: ("evaluate_value",),
    typing.TypeVar: ("evaluate_bound", "evaluate_constraints"),
}
_TYPING_MODULES: Final = ("typing", "types", "collections.abc")
_TYPE_ARGUMENTS: Final = {"Literal": 0, "Annotated": 1}
"""How many leading arguments of these forms are types. A string in a later argument is a plain value."""


def _named(text: str, namespace: Namespace) -> Iterator[Any]:
    for name in re.findall(r"[\w.]+", text):
        *_, (variables, last) = steps_of(namespace, tuple(name.split(".")))
        yield variables.get(last)


def _readings(read: Callable[[Format], Any]) -> list[Any]:
    """The value of a lazy annotation. If it has none, the parts that can be evaluated, and its text."""
    # A name may exist only for type checkers, and an annotation can be any expression.
    with _without_errors():
        return [read(Format.VALUE)]
    found = []
    for form in Format.FORWARDREF, Format.STRING:
        with _without_errors():
            found.append(read(form))
    return found


@contextlib.contextmanager
def _without_errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if is_interrupt(error):
            raise


def _parts(annotation: Any, namespace: Namespace) -> Iterable[Any]:
    """What a text names, what an alias or a type variable stands for, or the parts of a generic type."""
    kind = type(annotation)
    if kind is str:
        return _named(annotation, namespace)
    if kind is tuple:
        return list(annotation)
    if kind is typing.ForwardRef:
        return [annotation.__forward_arg__]
    if kind is typing.NewType:
        return [annotation.__supertype__]
    if lazy := _LAZY_PARTS.get(kind):
        functions = filter(None, (getattr(annotation, name) for name in lazy))
        return [part for one in functions for part in _readings(partial(call_evaluate_function, one))]
    # `get_origin` would make a proxy, such as Django's `SimpleLazyObject`, load its object.
    if kind.__module__ in _TYPING_MODULES:
        return [typing.get_origin(annotation), *typing.get_args(annotation)]
    return ()


def _classes_in(annotation: Any, namespace: Namespace) -> Iterator[type]:
    pending, seen = [(annotation, namespace)], set()
    for one, names in pending:
        if id(one) in seen:
            continue
        seen.add(id(one))
        if issubclass(type(one), type):
            yield one
            continue
        # An alias may come from another module, in which its names are then defined.
        if type(one) in _LAZY_PARTS and one.__module__ != "typing":
            names = getattr(sys.modules.get(one.__module__), "__dict__", names)
        pending += ((part, names) for part in _parts(one, names))


def _typing_name(node: ast.expr, namespace: Namespace) -> str:
    """The name that `typing` has for an expression, even if it was imported under another one."""
    name = getattr(node, "id", None) or getattr(node, "attr", "")
    return next((known for known in _TYPE_ARGUMENTS if namespace.get(name) is vars(typing)[known]), name)


def quoted_paths(node: ast.AST, namespace: Namespace) -> Iterator[Path]:
    """The variables that are named in quotes in an annotation, or in the statement of a field or an alias."""
    inner: list[ast.expr] = []
    match node:
        case ast.Constant(value=str(text)):
            with _without_errors():
                inner = [ast.parse(text.strip(), PARSED_AS, "eval").body]
            for parsed in inner:
                yield from paths_in(parsed)
        case ast.Subscript(value=generic, slice=index):
            inner = index.elts if isinstance(index, ast.Tuple) else [index]
            inner = inner[: _TYPE_ARGUMENTS.get(_typing_name(generic, namespace))]
        case ast.BinOp(left=left, right=right):
            inner = [left, right]
        case ast.AnnAssign(annotation=annotation, value=value):
            inner = [value if value and _typing_name(annotation, namespace) == "TypeAlias" else annotation]
        case ast.TypeAlias(value=value):
            inner = [value]
    for part in inner:
        yield from quoted_paths(part, namespace)


def alias_paths(value: object, namespace: Namespace) -> Iterator[Path]:
    """The variables that an alias such as `Union["Card", "Cash"]` names in quotes. Other values name none."""
    if type(value).__module__ in _TYPING_MODULES:
        count = _TYPE_ARGUMENTS.get(getattr(typing.get_origin(value), "__name__", ""))
        for part in typing.get_args(value)[:count]:
            if type(text := part.__forward_arg__ if type(part) is typing.ForwardRef else part) is str:
                yield from quoted_paths(ast.Constant(text), namespace)
            else:
                yield from alias_paths(part, namespace)


def annotation_texts(function: FunctionType) -> Iterable[str]:
    with _without_errors():
        return get_annotations(function, format=Format.STRING).values()
    return ()


def _annotated(owner: Any, namespace: Namespace) -> Iterator[type]:
    found = _readings(lambda form: get_annotations(owner, format=form))
    annotations = [annotation for each in found for name, annotation in each.items() if name != "return"]
    return _classes_in((*annotations, getattr(owner, "__type_params__", ())), namespace)


def annotated_methods(
    definitions: Sequence[FunctionType | type], words: Collection[str], package: str
) -> Iterator[Any]:
    """The application's methods whose names are among `words`, and whose code is not in `definitions`.

    Their classes are those of the functions' `self` and parameters, and of the fields of these classes.
    """
    classes: list[type] = []
    for function in (one for one in definitions if isinstance(one, FunctionType)):
        classes += _classes_in(function.__code__.co_qualname.rpartition(".")[0], function.__globals__)
        classes += _annotated(function, function.__globals__)
    seen: set[int] = set(map(id, definitions[:1]))
    known = set(map(id, definitions))
    for kind in classes:
        if id(kind) in seen or not is_application(namespace := namespace_of(kind), package):
            continue
        seen.add(id(kind))
        methods = dict(methods_of(kind))
        classes += (*kind.__bases__, *_annotated(kind, namespace))
        classes += _annotated(methods.get("__init__"), namespace)
        for name, method in methods.items():
            if name in words and id(wrapped_by(method) or method) not in known:
                yield method
