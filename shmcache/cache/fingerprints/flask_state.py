"""What fingerprints know about Flask: the configuration of the current application."""

import sys
from collections.abc import Collection, Iterable
from typing import Any

from .watches import ABSENT, Variables


class _CurrentConfig(dict[str, Any]):
    """Its `get` follows `current_app`, because a process may have several applications."""

    def get(self, name: str, default: Any = None) -> Any:
        context = sys.modules["flask.globals"]._cv_app.get(None)
        return default if context is None else context.app.config.get(name, default)


def read_config(
    words: Collection[str], named: Iterable[object]
) -> tuple[dict[str, object], list[tuple[Variables, str]]]:
    """As `read_settings`, for code that reads `current_app.config`. `named`: the values of its globals."""
    flask = sys.modules.get("flask.globals")
    if not (flask and hasattr(flask, "_cv_app") and "config" in words):
        return {}, []
    if "current_app" not in words and not any(one is flask.current_app for one in named):
        return {}, []
    config = _CurrentConfig()
    values = {word: value for word in words if (value := config.get(word, ABSENT)) is not ABSENT}
    return values, [(config, word) for word in words if word in values or word.isupper()]
