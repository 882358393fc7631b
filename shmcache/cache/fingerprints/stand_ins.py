"""What equal arguments have in common although their keys differ. `delete` finds a result by that.

A stand-in never decides a hit, so it may leave out anything: at worst, `delete` removes a further result.
"""

import sys
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from .django_state import MODELS_MODULE


class StandIn(NamedTuple):
    of: Callable[[Any], object]
    is_state: bool = False
    """`of` returns the attributes that count, which may refer back to the object. Otherwise plain data."""


def _django_row(model: Any) -> object:
    """A child of multi-table inheritance has its parent's row."""
    concrete = model._meta.concrete_model
    return [concrete, *concrete._meta.get_parent_list()][-1]._meta.label, str(model.pk)


def _sqlalchemy_row(row: Any) -> object:
    """An expired row has its identity without a query."""
    state = vars(row).get("_sa_instance_state")
    kind, values, _ = getattr(state, "key", None) or (type(row), (), None)
    return kind.__qualname__, *map(str, values)


def _pydantic_fields(model: Any) -> object:
    attributes = vars(model)
    return [attributes.get(name) for name in type(model).model_fields], model.__pydantic_extra__


def _attributes_except(cached: frozenset[str], value: object) -> object:
    return sorted(item for item in vars(value).items() if item[0] not in cached)


def _is_subclass(kind: type, module: str, name: str) -> bool:
    return issubclass(kind, getattr(sys.modules.get(module), name, ()))


def stand_in_for(kind: type, *, has_only_attributes: bool) -> StandIn | None:
    """`has_only_attributes`: its objects have no native state."""
    if issubclass(kind, Enum):
        return StandIn(lambda member: member.value) if issubclass(kind, str | int) else None
    if any(_is_subclass(kind, "numpy", name) for name in ("integer", "float64", "str_", "bool_")):
        return StandIn(lambda scalar: scalar.item())
    if _is_subclass(kind, MODELS_MODULE, "Model"):
        return StandIn(_django_row)
    if "_sa_class_manager" in vars(kind):
        return StandIn(_sqlalchemy_row)
    if _is_subclass(kind, "pydantic.main", "BaseModel") and "model_fields" in dir(kind):
        return StandIn(_pydantic_fields, is_state=True)
    members = (item for base in kind.__mro__ for item in vars(base).items())
    cached = frozenset(name for name, member in members if type(member).__name__ == "cached_property")
    if cached and has_only_attributes and kind.__dictoffset__:
        return StandIn(partial(_attributes_except, cached), is_state=True)
    return None
