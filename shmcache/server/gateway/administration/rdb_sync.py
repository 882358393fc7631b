"""SYNC and REPLCONF, for the backups of `redis-cli`: one RDB file and no replication stream."""

import asyncio
from typing import Any, Final

from ...._engine import DATABASE_PREFIXES, split_database
from ....client.blocking import Client
from ....errors import CommandFailed
from ....limits import EXPORT_TIMEOUT_S, RDB_SYNC_BYTES_MAX
from ....protocol.shm.full_syncs import without_full_sync
from ..arguments import syntax, word
from ..connection import Connection
from ..rows import answers

_SELECT_DB: Final = b"\xfe"
_EXPIRE_MS: Final = b"\xfc"
_END: Final = b"\xff" + bytes(8)
"""A checksum of zero is not verified."""
_TRAILER_BYTES: Final = 10
"""A DUMP payload ends with its RDB version (2 bytes) and a checksum."""
_OLDEST_VERSION: Final = 9
_PATTERNS: Final = (b"*", DATABASE_PREFIXES[1].replace(b"\x01", b"?") + b"*")
"""The keys of database 0, and those of all others."""
_STEP_KEYS: Final = 200
_NO_REPLICAS: Final = "Redis replication is not supported: a replica must be a shmcache instance"

_building: Final = asyncio.Lock()


class _RdbFile:
    """Its version is the oldest that has all of its value types."""

    def __init__(self) -> None:
        self._data, self._version, self._database = bytearray(), _OLDEST_VERSION, -1

    def add(self, payload: bytes, start: int = 0) -> None:
        self._version = max(self._version, payload[-_TRAILER_BYTES])
        self._data += payload[start:-_TRAILER_BYTES]
        if len(self._data) > RDB_SYNC_BYTES_MAX:
            limit = f"{RDB_SYNC_BYTES_MAX >> 20} MB"
            raise CommandFailed("ERR", f"the RDB file would exceed {limit}: use `shmcache snapshot export`")

    def add_key(self, stored: bytes, payload: bytes, expiry_ms: int) -> None:
        database, key = split_database(stored)
        if database != self._database:
            self._database = database
            self._data += _SELECT_DB + bytes([database])
        if expiry_ms > 0:
            self._data += _EXPIRE_MS + expiry_ms.to_bytes(8, "little")
        length = bytes([len(key)]) if len(key) < 64 else b"\x80" + len(key).to_bytes(4, "big")
        self._data += payload[:1] + length + key
        self.add(payload, 1)

    def finish(self) -> bytes:
        return b"".join((b"REDIS%04d" % self._version, self._data, _END))


def _build(instance: str, with_keys: bool) -> bytes:
    """It runs in a thread, with its own client. Raises ShmcacheError."""
    file = _RdbFile()
    with (
        without_full_sync(instance),
        Client(f"shm://{instance}?direct=true", timeout=EXPORT_TIMEOUT_S) as client,
    ):
        if len(libraries := client.function_dump()) > _TRAILER_BYTES:
            file.add(libraries)
        # Redis refuses a file that repeats a key.
        seen: set[bytes] = set()
        for pattern in _PATTERNS if with_keys else ():
            cursor = None
            while cursor != 0:
                cursor, found = client.scan(cursor or 0, pattern, _STEP_KEYS)
                keys, pipeline = {*found} - seen, client.pipeline(transaction=False)
                for key in keys:
                    pipeline.dump(key).pexpiretime(key)
                replies = pipeline.execute()
                for key, payload, expiry_ms in zip(keys, replies[::2], replies[1::2], strict=True):
                    if payload is not None and expiry_ms != -2:
                        seen.add(key)
                        file.add_key(key, payload, expiry_ms)
    return file.finish()


@answers("REPLCONF")
async def replconf(client: Connection, args: list[bytes]) -> Any:
    if len(args) % 2 == 0:
        raise syntax()
    for option, value in zip(args[1::2], args[2::2], strict=True):
        match word(option), word(value):
            case "RDB-FILTER-ONLY", "FUNCTIONS":
                client.sync_wants = "functions"
            case ("CAPA", _) | ("RDB-ONLY", "1"):
                pass
            case "LISTENING-PORT", _:
                # A Redis replica ignores this error, and sends SYNC when PSYNC fails.
                client.sync_wants = "stream"
                raise CommandFailed("ERR", _NO_REPLICAS)
            case _:
                raise CommandFailed("ERR", f"Unrecognized REPLCONF option: {option[:64].decode('latin-1')}")
    return "OK"


@answers("SYNC")
async def sync(client: Connection, args: list[bytes]) -> Any:
    if client.sync_wants == "stream":
        raise CommandFailed("ERR", _NO_REPLICAS)
    async with _building:
        file = await asyncio.to_thread(_build, client.gateway.instance, client.sync_wants == "data")
    # A client that expects the later writes must not take silence for their absence.
    client.close_after_reply()
    return file
