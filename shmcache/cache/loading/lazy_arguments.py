"""Arguments that a memoized call changes by reading them: a relation of a model, a `cached_property`."""

import weakref
from contextvars import ContextVar
from typing import Any

from ..._engine import is_interrupt
from ...limits import FINGERPRINT_CACHE_ENTRIES
from ..fingerprints.tracking import Locator

_models: ContextVar[list[object] | None] = ContextVar("models", default=None)


def _located(locate: Locator, args: Any, kwargs: Any) -> tuple[str, bytes, list[object]]:
    """A call's key and fingerprint, and the models in its arguments."""
    models: list[object] = []
    token = _models.set(models)
    try:
        return *locate(*args, **kwargs), models
    finally:
        _models.reset(token)


class LazyArguments:
    """For one function in one process: where its results were stored before their arguments changed."""

    def __init__(self) -> None:
        self.has_objects = self.has_models = False
        """Whether an argument of the function has ever been pickled, and has held a Django model."""
        self.former_keys: dict[str, str] = {}
        self.former_fingerprints: dict[tuple[str, bytes], tuple[bytes, list[weakref.ref[Any]]]] = {}
        """Only for reads: a relation that was loaded long ago must not reach callers with a fresh model."""

    def add_model(self, model: object) -> None:
        """Called for each model that goes into a key or fingerprint."""
        self.has_models = True
        if (models := _models.get()) is not None:
            models.append(model)

    def former_fingerprint(self, key: str, current: bytes, locate: Locator, args: Any, kwargs: Any) -> bytes:
        """The one before a load changed these very models. Equal models may need another result."""
        if (found := self.former_fingerprints.get((key, current))) is None:
            return current
        former, changed = found
        _, _, models = _located(locate, args, kwargs)
        return former if [id(one()) for one in changed] == list(map(id, models)) else current

    def note(self, key: str, fingerprint: bytes, locate: Locator, args: Any, kwargs: Any) -> None:
        """After a load, which had this key and fingerprint."""
        try:
            new_key, new_fingerprint, models = _located(locate, args, kwargs)
        except Exception as error:
            if is_interrupt(error):
                raise
            # The argument now holds a connection, for example. The call itself has succeeded.
            return
        if len(self.former_keys) + len(self.former_fingerprints) >= FINGERPRINT_CACHE_ENTRIES:
            self.former_keys, self.former_fingerprints = {}, {}
        if new_key != key:
            self.former_keys[new_key] = key
        elif new_fingerprint != fingerprint and models:
            self.former_fingerprints[key, new_fingerprint] = fingerprint, list(map(weakref.ref, models))
