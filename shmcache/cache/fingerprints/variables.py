"""The value of a global variable of a script or notebook. Its statements do not say what it holds."""

import io
import logging
import os
import sys
from collections.abc import Collection
from typing import NamedTuple

from .contents import Describer
from .identities import identify
from .sources import is_application

_log = logging.getLogger("shmcache")
_reported: set[str] = set()


class Reading(NamedTuple):
    text: str
    is_complete: bool
    """False if it is or holds a resource, such as a connection."""
    is_opaque: bool
    """Nothing of it was read."""
    describer: Describer


def is_library_export(value: object, package: str) -> bool:
    """Such as `random.randint` and `os.environ`: their state is not a setting of the program."""
    is_method = type(value).__name__ in ("method", "builtin_function_or_method")
    owner = getattr(value, "__self__", None) if is_method else value
    namespace = getattr(sys.modules.get(type(owner).__module__), "__dict__", None)
    if namespace is None or is_application(namespace, package):
        return False
    return any(one is value for one in list(namespace.values()))


def read(label: str, value: object, package: str, omits: Collection[str] = ()) -> Reading:
    """`omits`: attributes of the value that do not count."""
    describer = Describer(package, reads_variables=False, opens_holders=True, omits={id(value): omits})
    text = describer.text(value)
    if describer.is_truncated or describer.is_oversized:
        text = identify(label, [value], "random").number
        if label not in _reported:
            _reported.add(label)
            _log.warning(
                "shmcache: the global variable %s is too large to compare, so memoized results that depend "
                "on it end with this process, and changes inside it go unnoticed. Name it in ignore=[...], "
                "and pass its path or version as an argument",
                label,
            )
    elif describer.opaque:
        files = (one for one in describer.opaque if issubclass(type(one), io.IOBase))
        names = [name for file in files if isinstance(name := getattr(file, "name", None), str | os.PathLike)]
        text += f"{names} {identify(label, [value], 'ordinal').number}"
    is_opaque = any(one is value for one in describer.opaque)
    return Reading(text, not describer.opaque, is_opaque, describer)


def first_text(label: str, value: object, package: str) -> str:
    """For a counter or log that the memoized code changes: its text when this process first saw it."""
    first_seen = identify(f"first {label}", [value], "reused").first_seen
    if (seen := first_seen[id(value)]) is None:
        seen = first_seen[id(value)] = read(label, value, package).text, False
    return seen[0]
