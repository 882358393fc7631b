"""The secret keys that sign pickles: from the argument of `Cache`, else from a variable or a file."""

import os
import re
from collections.abc import Sequence
from typing import Final

from ...errors import ConfigError
from ...limits import PICKLE_KEY_CHARACTERS_MIN, PICKLE_KEY_FILE_BYTES_MAX
from ...protocol.files import decode_text

Keys = str | bytes | Sequence[str | bytes]
VARIABLE: Final = "SHMCACHE_PICKLE_KEY"
FILE_VARIABLE: Final = "SHMCACHE_PICKLE_KEY_FILE"
_GENERATE: Final = "openssl rand -hex 32"
_GENERATED: Final = re.compile(r"[0-9a-fA-F,]{32,}")
REMEDY: Final = (
    f"set a signing key with `export {VARIABLE}=$({_GENERATE})`, and give all processes the same key"
)


def secret_keys(given: Keys) -> tuple[bytes, ...]:
    """The newest first. Raises ConfigError."""
    keys = [given] if isinstance(given, str | bytes) else given
    if not isinstance(keys, Sequence) or not all(isinstance(key, str | bytes) and key for key in keys):
        raise ConfigError("pickle must be a list of secret keys (str or bytes, not empty), the newest first")
    return tuple(key.encode() if isinstance(key, str) else key for key in keys or _from_environment())


def _from_environment() -> list[str]:
    """An empty variable counts as unset, because Compose and Helm write one for a missing value."""
    text, path = os.environ.get(VARIABLE, "").strip(), os.environ.get(FILE_VARIABLE, "").strip()
    if text and path:
        raise ConfigError(f"set only one of {VARIABLE} and {FILE_VARIABLE}")
    if os.path.isfile(os.path.expanduser(text)):
        # The path would be a valid key that anybody can guess.
        raise ConfigError(f"{VARIABLE} names a file: put the path into {FILE_VARIABLE} instead")
    if _GENERATED.fullmatch(path) and not os.path.exists(path):
        raise ConfigError(f"{FILE_VARIABLE} holds a key, not a path: put the key into {VARIABLE} instead")
    return _from_file(os.path.expanduser(path)) if path else _keys_in(text, VARIABLE)


def _from_file(path: str) -> list[str]:
    source = f"{FILE_VARIABLE}: {path}"
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            # Docker and Kubernetes mount secrets read-only, with a mode that the container cannot change.
            if mode & 0o006 and not os.fstatvfs(file.fileno()).f_flag & os.ST_RDONLY:
                raise ConfigError(f"{source} can be accessed by all users: chmod o= {path}")
            data = file.read(PICKLE_KEY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"{source}: {error.strerror}") from None
    if len(data) > PICKLE_KEY_FILE_BYTES_MAX:
        raise ConfigError(f"{source} has over {PICKLE_KEY_FILE_BYTES_MAX} bytes, so it is no key file")
    keys = []
    for number, line in enumerate(decode_text(data, source).split("\n"), 1):
        if not line.lstrip().startswith("#"):
            keys += _keys_in(line, f"{source}, line {number}")
    if not keys:
        raise ConfigError(f"{source} holds no key: create one with `{_GENERATE} > {path}`")
    return keys


def _keys_in(text: str, source: str) -> list[str]:
    """The errors never quote the text. The minimum length keeps a stray word from becoming a valid key."""
    # `docker run --env-file` keeps the quotes that a shell removes.
    keys = [word.strip("\"'") for word in text.replace(",", " ").split()]
    for key in keys:
        if key.startswith(VARIABLE):
            raise ConfigError(f"{source}: write only the key, without the variable's name")
        if len(key) < PICKLE_KEY_CHARACTERS_MIN or not (key.isascii() and key.isprintable()):
            raise ConfigError(
                f"{source}: a key needs at least {PICKLE_KEY_CHARACTERS_MIN} printable ASCII characters, "
                f"without spaces or commas: create one with `{_GENERATE}`"
            )
    return keys
