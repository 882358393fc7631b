"""Keys and exceptions as logs and error messages show them. Both can contain secrets, such as a token."""

import hashlib
import os
from traceback import walk_tb

from ..errors import CommandFailed, LoadFailed, ResponseError


def redacted(subject: object) -> str:
    """Bytes, such as a key or a channel, become a digest. A foreign exception loses its text.

    A `str` is the caller's own wording, and stays. A tuple lists several subjects.
    """
    match subject:
        case bytes():
            return f"#{hashlib.sha256(subject).hexdigest()[:8]}"
        case tuple():
            return ", ".join(filter(None, map(redacted, subject)))
        case str():
            return subject
        case BaseException():
            return _exception(subject)
    return type(subject).__name__


def _exception(error: BaseException) -> str:
    kind = type(error)
    # These repeat the text of a load's exception, or of a reply that may quote its command as in Redis.
    quotes = kind is ResponseError or isinstance(error, LoadFailed | CommandFailed)
    if kind.__module__.startswith("shmcache.") and not quotes:
        return f"{kind.__name__}: {error}"
    text = kind.__name__
    if isinstance(error, OSError) and type(error.errno) is int and 0 < error.errno < 256:
        text += f" ({os.strerror(error.errno)})"
    for frame, line in list(walk_tb(error.__traceback__))[-1:]:
        text += f" at {frame.f_code.co_filename}:{line}"
    return text
