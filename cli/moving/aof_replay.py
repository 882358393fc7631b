"""Replays a Redis or Valkey AOF in a private engine, which then holds the data that Redis would load.

The commands never reach the target instance: there a FLUSHALL or an INCR would act on unrelated data.

A key that cannot be reproduced is replaced by a placeholder, a hash with one random field whose value
is the reason. Later commands rename, expire, overwrite or delete it like the real key, and a command
that reads it fails, which turns the keys that it writes into placeholders too.
"""

import itertools
import secrets
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from shmcache._engine import (
    KEY_WRITE,
    LIBRARIES_BYTES_MAX,
    CommandError,
    Owner,
    key_uses,
    library_name,
    read_libraries,
    with_prefix,
)
from shmcache.errors import CommandFailed
from shmcache.limits import IMPORT_BATCH_COMMANDS
from shmcache.protocol.commands import TABLE, has_arity
from shmcache.protocol.scripts import RUN_SCRIPTS

from .aof_commands import (
    KEYLESS,
    postpone_ttls,
    postponed,
    postponed_payload,
    restored,
    restored_payload,
    supported_form,
)
from .aof_files import Command
from .loading import ImportFailed
from .rdb import RdbKey
from .records import LIBRARY, Record, moved


class Replay:
    """The data of an AOF so far. Raises ImportFailed when the host's memory is exhausted."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._marker = secrets.token_bytes(16)
        numbers = itertools.count()
        self._prefixes: defaultdict[int, bytes] = defaultdict(lambda: b"%d:" % next(numbers))
        """The key prefix of each database. SWAPDB exchanges two of them."""
        self._libraries: dict[str, bytes] = {}
        self._commands = 0
        self.database = 0
        self.skipped: defaultdict[str, int] = defaultdict(int)
        """Reason -> count, of commands whose effect cannot be attributed to keys."""

    def _housekeeping(self) -> None:
        """Frees the elements of deleted collections."""
        self._commands += 1
        while self._commands % IMPORT_BATCH_COMMANDS == 0 and self._owner.tick():
            pass

    def _call(self, *command: bytes | str | int) -> Any:
        try:
            return self._owner.command(*command)
        except CommandError as error:
            if error.code == "OOM":
                raise ImportFailed("the data of the AOF does not fit into this host's free memory") from None
            raise

    def _reason(self, key: bytes) -> str | None:
        """Why a key is a placeholder; None for a real or missing key."""
        reason = self._call("HGET", key, self._marker) if self._call("TYPE", key) == "hash" else None
        return None if reason is None else str(reason.decode())

    def _lose(self, key: bytes, reason: str, expires_ms: int = 0) -> None:
        try:
            if self._reason(key) is None:
                expires_ms = expires_ms or self._call("PEXPIRETIME", key)
                self._call("DEL", key)
                self._call("HSET", key, self._marker, reason)
                if expires_ms > 0:
                    self._call("PEXPIREAT", key, expires_ms)
        except CommandError:
            self.skipped["write to a key over the limits"] += 1

    def load(self, found: RdbKey) -> None:
        """Add a key or a library of the RDB base."""
        if found.type == LIBRARY and found.value is not None:
            self._load_library(found.value)
            return
        key = self._prefixes[found.database] + found.key
        expires_ms = found.expires_ms and postponed(found.expires_ms)
        try:
            if found.value is None:
                self._lose(key, found.type, expires_ms)
            elif found.type == "string":
                self._call("SET", key, found.value, *(("PXAT", expires_ms) if expires_ms else ()))
            else:
                self._call("RESTORE", key, expires_ms, postponed_payload(found.value), "ABSTTL", "REPLACE")
        except CommandError as error:
            self._lose(key, f"{found.type} {_why(error)}", expires_ms)

    def apply(self, command: Command) -> None:
        """Execute one command of the AOF. Its name is in upper case."""
        self._housekeeping()
        try:
            for each in supported_form(command):
                self._apply(each[0].decode("latin-1"), each)
        except ValueError, IndexError, CommandError, CommandFailed:
            self.skipped[f"{command[0][:40].decode('latin-1')} command that cannot be replayed"] += 1

    def _apply(self, name: str, command: Command) -> None:
        prefix = self._prefixes[self.database]
        match name:
            case "SELECT":
                self.database = _database(command[1])
            case "SWAPDB":
                one, other, prefixes = _database(command[1]), _database(command[2]), self._prefixes
                prefixes[one], prefixes[other] = prefixes[other], prefixes[one]
            case "FLUSHDB":
                for keys in self._scan(prefix):
                    self._call("UNLINK", *keys)
            case "MOVE":
                target = self._prefixes[_database(command[2])] + command[1]
                self._execute("RENAME", [b"RENAME", prefix + command[1], target])
            case "COPY":
                options = [word.upper() for word in command[3:]]
                database = _database(options[options.index(b"DB") + 1]) if b"DB" in options else self.database
                target = self._prefixes[database] + command[2]
                self._execute(name, [b"COPY", prefix + command[1], target, b"REPLACE"])
            case "FUNCTION":
                self._function(command)
            case _ if name in KEYLESS:
                raise ValueError(name)
            case _ if name not in TABLE:
                # The commands of arrays and modules take their key first.
                self._lose(prefix + command[1], f"key written by {name[:40]}")
            case _:
                if not has_arity(TABLE[name], command):
                    raise ValueError(name)
                command = with_prefix(prefix, command)
                if name in RUN_SCRIPTS:
                    # Redis before 5.0 logs scripts, not their effects. They may write undeclared keys too.
                    self._lose_written(name, command, "key written by a script")
                    raise ValueError(name)
                self._execute(name, command)

    def _execute(self, name: str, command: Command) -> None:
        try:
            postpone_ttls(command)
            self._call(*command)
        except CommandError as error:
            if not self._lose_written(name, command, f"key written by {name} {_why(error)}"):
                raise

    def _lose_written(self, name: str, command: Command, reason: str) -> bool:
        """False if the command names no key that it writes."""
        written = [command[at] for at, _, needs in key_uses(command) if needs & KEY_WRITE]
        for key in written:
            self._lose(key, reason)
        return bool(written)

    def _load_library(self, code: bytes) -> None:
        try:
            self._libraries[library_name(code)] = code
        except CommandError as error:
            self.skipped[f"library that was rejected ({error.message})"] += 1

    def _function(self, command: Command) -> None:
        match command[1].upper():
            case b"LOAD":
                self._load_library(command[-1])
            case b"DELETE":
                self._libraries.pop(command[2].decode("latin-1"), None)
            case b"FLUSH":
                self._libraries.clear()
            case b"RESTORE":
                if command[-1].upper() == b"FLUSH":
                    self._libraries.clear()
                for code in read_libraries(command[2], LIBRARIES_BYTES_MAX):
                    self._load_library(code)
            case _:
                raise ValueError("FUNCTION")

    def _scan(self, prefix: bytes) -> Iterator[list[bytes]]:
        cursor = b"0"
        while True:
            cursor, keys = self._call("SCAN", cursor, "MATCH", prefix + b"*", "COUNT", IMPORT_BATCH_COMMANDS)
            if keys:
                yield keys
            if int(cursor) == 0:
                return

    def records(self) -> Iterator[Record]:
        """The libraries and keys, with their real TTLs."""
        for library, code in self._libraries.items():
            yield Record(library.encode(), LIBRARY, code, 0)
        databases = {prefix[:-1]: database for database, prefix in self._prefixes.items()}
        for key in itertools.chain.from_iterable(self._scan(b"")):
            prefix, _, name = key.partition(b":")
            expires_ms = self._call("PEXPIRETIME", key)
            kind, value = self._call("TYPE", key), None
            if (reason := self._reason(key)) is not None:
                kind = reason
            elif kind == "string":
                value = self._call("GET", key)
            else:
                value = restored_payload(self._call("DUMP", key))
            yield from moved(
                databases[prefix], name, kind, value, restored(expires_ms) if expires_ms > 0 else 0
            )


def _why(error: CommandError) -> str:
    return "over the limits" if error.code == "LIMIT" else f"that was rejected ({error})"


def _database(word: bytes) -> int:
    if not word.isdigit():
        raise ValueError(word)
    return int(word)
