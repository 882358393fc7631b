"""Finds the methods behind calls such as `self.taxes.vat()`, by the annotations of parameters and fields."""

import contextlib
import re
import typing
from collections.abc import Collection, Iterator, Sequence
from types import FunctionType
from typing import Any

from .contents import methods_of, namespace_of, wrapped_by
from .sources import Namespace, is_application
from .watches import steps_of


def _named(text: str, namespace: Namespace) -> Iterator[Any]:
    for name in re.findall(r"[\w.]+", text):
        *_, (variables, last) = steps_of(namespace, tuple(name.split(".")))
        yield variables.get(last)


def _classes_in(annotation: Any, namespace: Namespace) -> Iterator[type]:
    text = annotation.__forward_arg__ if type(annotation) is typing.ForwardRef else annotation
    if type(text) is str:
        yield from (one for one in _named(text, namespace) if issubclass(type(one), type))
    elif issubclass(type(annotation), type):
        yield annotation
    else:
        for part in (typing.get_origin(annotation), *typing.get_args(annotation)):
            yield from _classes_in(part, namespace) if part is not None else ()


def _annotated(owner: Any, namespace: Namespace) -> Iterator[type]:
    # This evaluates the annotations, and a name may exist only for type checkers.
    with contextlib.suppress(NameError, AttributeError, TypeError):
        for name, annotation in list(owner.__annotations__.items()):
            yield from _classes_in(annotation, namespace) if name != "return" else ()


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
