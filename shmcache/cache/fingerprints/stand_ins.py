"""What equal arguments have in common although their keys differ. `delete` finds a result by that.

A stand-in never decides a hit, so it may leave out anything: at worst, `delete` removes a further result.
"""

import sys
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from ...errors import DataError
from .django_state import MODELS_MODULE


class StandIn(NamedTuple):
    of: Callable[[Any], object]
    """Raises DataError if the object equals no other."""
    is_state: bool = False
    """`of` returns the attributes that count, which may refer back to the object. Otherwise plain data."""


def is_sqlalchemy_row(kind: type) -> bool:
    return "_sa_class_manager" in vars(kind)


def is_expired(row: object) -> bool:
    """Whether a SQLAlchemy row has dropped values, as after a commit. It loads them when they are read."""
    return bool(getattr(vars(row).get("_sa_instance_state"), "expired_attributes", None))


def _row(table: str, key: tuple[object, ...]) -> object:
    if None in key:
        raise DataError("the row has no primary key")
    return table, *map(str, key)


def _django_row(model: Any) -> object:
    """A child of multi-table inheritance has its parent's row."""
    concrete = model._meta.concrete_model
    return _row([concrete, *concrete._meta.get_parent_list()][-1]._meta.label, (model.pk,))


def _sqlalchemy_row(row: Any) -> object:
    """An expired row has its identity without a query."""
    state = vars(row)["_sa_instance_state"]
    kind, values, _ = state.key or state.mapper.identity_key_from_instance(row)
    return _row(kind.__qualname__, tuple(values))


def _validated(value: Any) -> object:
    """Validation gives a number or a time another type than its default or its source had."""
    kind = type(value)
    if kind is dict:
        return {key: _validated(item) for key, item in value.items()}
    if kind in (list, tuple, set, frozenset):
        return kind(map(_validated, value))
    if kind is datetime and value.utcoffset() is not None:
        return value - datetime(1970, 1, 1, tzinfo=UTC)
    if kind is float or (kind is Decimal and value.is_finite()):
        return int(value) if float(value).is_integer() else float(value)
    return value


def _attributes_except(cached: frozenset[str], value: object) -> list[tuple[str, object]]:
    return sorted(item for item in vars(value).items() if item[0] not in cached)


def _pydantic_fields(cached: frozenset[str], model: object) -> object:
    fields = dict(_attributes_except(cached, model)) | (getattr(model, "__pydantic_extra__", None) or {})
    return type(model).__qualname__, _validated(fields)


def _is_subclass(kind: type, module: str, *names: str) -> bool:
    return issubclass(kind, tuple(getattr(sys.modules.get(module), name, ()) for name in names))


def stand_in_for(kind: type, *, has_only_attributes: bool) -> StandIn | None:
    """`has_only_attributes`: its objects have no native state."""
    if issubclass(kind, Enum):
        return StandIn(lambda member: member.value) if issubclass(kind, str | int) else None
    if _is_subclass(kind, "numpy", "integer", "float64", "str_", "bool_"):
        return None if _is_subclass(kind, "numpy", "timedelta64") else StandIn(lambda scalar: scalar.item())
    if _is_subclass(kind, MODELS_MODULE, "Model"):
        return StandIn(_django_row)
    if is_sqlalchemy_row(kind):
        return StandIn(_sqlalchemy_row)
    members = (item for base in kind.__mro__ for item in vars(base).items())
    cached = frozenset(name for name, member in members if type(member).__name__ == "cached_property")
    if any(_is_subclass(kind, module, "BaseModel") for module in ("pydantic.main", "pydantic.v1.main")):
        return StandIn(partial(_pydantic_fields, cached))
    if cached and has_only_attributes and kind.__dictoffset__:
        return StandIn(partial(_attributes_except, cached), is_state=True)
    return None
