"""What keys and fingerprints know about Django: its settings, and the state of a model."""

import contextlib
import importlib
import os
import sys
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final

from ...limits import FINGERPRINT_CACHE_ENTRIES
from .watches import ABSENT, Variables, attributes_of, expire_all

SETTINGS_MODULE: Final = "django.conf"
MODELS_MODULE: Final = "django.db.models.base"
_ADDED_BY_PICKLE: Final = ("_memoryview_attrs", "_django_version")


def is_settings(value: object) -> bool:
    return type(value) is getattr(sys.modules.get(SETTINGS_MODULE), "LazySettings", None)


def _on_override(**_: object) -> None:
    """The digests of the arguments' classes have no watch."""
    expire_all()


def read_settings(words: Iterable[str]) -> tuple[dict[str, object], list[tuple[Variables, str]]]:
    """The settings whose names are among these words, and the places at which a change of them shows."""
    try:
        settings = importlib.import_module(SETTINGS_MODULE).settings
    except ImportError, AttributeError:
        return {}, []
    importlib.import_module("django.core.signals").setting_changed.connect(_on_override)
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        # The first read loads them. If that fails, the function's own read reports it.
        with contextlib.suppress(Exception):
            settings.DEBUG  # noqa: B018
    # A read through the proxy would freeze STATIC_URL with the current script prefix.
    holder = settings._wrapped
    found = {word: getattr(holder, word, ABSENT) for word in words if word.isupper()}
    values = {name: value for name, value in found.items() if value is not ABSENT}
    return values, [(vars(settings), "_wrapped"), *((attributes_of(holder) or {}, name) for name in values)]


@lru_cache(FINGERPRINT_CACHE_ENTRIES)
def _layout(kind: Any) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The names in the pickled state of a fetched model, and its foreign keys."""
    fields = kind._meta.concrete_fields
    names = "_state", *(one.attname for one in fields), *_ADDED_BY_PICKLE
    return names, tuple(one.attname for one in fields if one.is_relation)


def is_lazy_model(value: object) -> bool:
    """Whether it is a proxy of a model, as `request.user` is. That loads the model into `_wrapped`."""
    if type(value).__module__ != "django.utils.functional":
        return False
    return isinstance(value, getattr(sys.modules.get(MODELS_MODULE), "Model", ()))


def is_lazy_text(kind: type) -> bool:
    """As of `gettext_lazy`. Its pickle lacks the active language."""
    return issubclass(kind, getattr(sys.modules.get("django.utils.functional"), "Promise", ()))


def _as_fetched(value: Any) -> Any:
    """The first read of a file field replaces the file's name by an object. An upload stays as it is."""
    base = getattr(sys.modules.get("django.db.models.fields.files"), "FieldFile", ())
    return value.name if issubclass(type(value), base) and value._committed else value


def split_model(model: Any) -> tuple[Any, object]:
    """Its `__reduce__` as if it had just been fetched; and what it holds besides its fields, or None."""
    reduced = model.__reduce_ex__(5)
    given = reduced[2] if len(reduced) == 3 and type(reduced[2]) is dict else {}
    if (state := given.get("_state", model._state)) is model._state:
        # The class has a format of its own. Django's has copies, which the next lines change.
        return reduced, None
    names, foreign_keys = _layout(model.__class__)
    fields = {name: _as_fetched(given.pop(name)) for name in names if name in given}
    relations = vars(state).pop("fields_cache", {})
    # The order of a fetched model's attributes: setting a foreign key creates `fields_cache` first.
    attributes = sorted(vars(state).items())
    is_first = any(fields.get(name) is not None for name in foreign_keys)
    attributes.insert(0 if is_first else len(attributes), ("fields_cache", {}))
    state.__dict__ = dict(attributes)
    rest = (sorted(relations.items()), sorted(given.items())) if relations or given else None
    return (reduced[0], reduced[1], fields), rest
