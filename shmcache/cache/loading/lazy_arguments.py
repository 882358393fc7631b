"""Arguments that a memoized call changes by reading them: a relation of a model, a `cached_property`."""

from typing import Any

from ..._engine import is_interrupt
from ...limits import FINGERPRINT_CACHE_ENTRIES
from ..fingerprints.tracking import Locator


class LazyArguments:
    """For one function in one process: where its results were stored before their arguments changed."""

    def __init__(self) -> None:
        self.has_objects = self.has_models = False
        """Whether an argument of the function has ever been pickled, and has held a Django model."""
        self.has_stand_ins = False
        """Whether an argument has ever held an object whose equals can have other keys (`stand_ins.py`)."""
        self.has_rows = False
        """Whether an argument has ever held a SQLAlchemy row."""
        self.former_keys: dict[str, str] = {}
        """Only for deletions: a call with the changed arguments may have another result."""

    def note(self, key: str, locate: Locator, args: Any, kwargs: Any) -> None:
        """After a load, which had this key."""
        try:
            new_key, _ = locate(*args, **kwargs)
        except Exception as error:
            if is_interrupt(error):
                raise
            # The argument now holds a connection, for example. The call itself has succeeded.
            return
        if len(self.former_keys) >= FINGERPRINT_CACHE_ENTRIES:
            self.former_keys = {}
        if new_key != key:
            self.former_keys[new_key] = key
