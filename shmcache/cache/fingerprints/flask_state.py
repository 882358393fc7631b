"""What fingerprints know about Flask: the configuration of the current application."""

import sys
from collections.abc import Collection
from typing import Any

from .watches import ABSENT, Variables


class _CurrentConfig(dict[str, Any]):
    """Its `get` follows `current_app`, because a process may have several applications."""

    def get(self, name: str, default: Any = None) -> Any:
        context = sys.modules["flask.globals"]._cv_app.get(None)
        return default if context is None else context.app.config.get(name, default)


def read_config(words: Collection[str]) -> tuple[dict[str, object], list[tuple[Variables, str]]]:
    """As `read_settings`, for code that reads `current_app.config`."""
    has_flask = hasattr(sys.modules.get("flask.globals"), "_cv_app")
    if not (has_flask and "current_app" in words and "config" in words):
        return {}, []
    config = _CurrentConfig()
    found = {word: config.get(word, ABSENT) for word in words if word.isupper() and word.isidentifier()}
    values = {name: value for name, value in found.items() if value is not ABSENT}
    return values, [(config, name) for name in found]
