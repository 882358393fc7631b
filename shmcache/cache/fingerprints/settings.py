"""The settings that code names: of the environment, the command line, Django, Flask and Pydantic."""

import os
import sys
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from ...protocol.interrupts import suppress_errors
from .django_state import SETTINGS_MODULE, is_settings, read_settings
from .watches import ABSENT, Variables

Settings = tuple[dict[str, object], list[tuple[Variables, Any]]]
"""Their values, and the places at which a change of them shows."""

SETTING_WORDS: Final = frozenset({"environ", "getenv", "argv", "settings", "current_app"})


class _CurrentConfig(dict[str, Any]):
    """Its `get` follows `current_app`, because a process may have several applications."""

    def get(self, name: str, default: Any = None) -> Any:
        context = sys.modules["flask.globals"]._cv_app.get(None)
        return default if context is None else context.app.config.get(name, default)


def _flask_config(words: Collection[str]) -> Settings:
    config = _CurrentConfig()
    values = {word: value for word in words if (value := config.get(word, ABSENT)) is not ABSENT}
    return values, [(config, word) for word in words if word in values or word.isupper()]


def _environment(texts: Iterable[str]) -> Settings:
    given = set(os.environ)
    names = [
        text
        for text in texts
        if text.isascii() and ((text.isupper() and text.isidentifier()) or text in given)
    ]
    # `os.environ` would encode the name in every hit.
    places = [(os.environb._data, name.encode()) for name in names]  # type: ignore[attr-defined]
    return {name: os.environ[name] for name in names if name in given}, places


def _pydantic_settings(library: Any, kind: Any, words: Collection[str]) -> Settings:
    """A function such as `get_settings` may hide the object, so this reads what the object would."""
    given: dict[str, object] = {}
    with suppress_errors():
        given = library.DotEnvSettingsSource(kind)() | library.EnvSettingsSource(kind)()
    unnamed = kind.model_fields.keys() - words
    return {f"{kind.__name__}.{name}": value for name, value in given.items() if name not in unnamed}, []


def named_settings(
    words: set[str], texts: set[str], named: Collection[object], classes: Iterable[type]
) -> Iterator[Settings]:
    """`texts`: the strings of the code and its variables. `named`: the values of its globals."""
    words, ids, flask = words | texts, set(map(id, named)), sys.modules.get("flask.globals")
    is_flask = (
        flask and hasattr(flask, "_cv_app") and ("current_app" in words or id(flask.current_app) in ids)
    )
    if is_flask and "config" in words:
        yield _flask_config(words)
    if SETTINGS_MODULE in words or any(map(is_settings, named)):
        yield read_settings(words)
    if {"environ", "getenv"} & words or {id(os.environ), id(os.getenv)} & ids:
        yield _environment(texts)
    if "argv" in words:
        yield {"argv": sys.argv[1:]}, []
    if base := getattr(library := sys.modules.get("pydantic_settings"), "BaseSettings", None):
        yield from (_pydantic_settings(library, kind, words) for kind in classes if base in kind.__mro__)
