"""MIGRATE: keys go to another server that speaks as Redis does, by DUMP here and RESTORE there.

Others may write a key meanwhile: it is deleted here only if it is still what was sent, else it is sent once more.
"""

import asyncio
from typing import Any, Final

from ....errors import CommandFailed, ResponseError
from ....limits import MESSAGE_BYTES_MAX, MIGRATE_TIMEOUT_MS, MIGRATE_TRIES_MAX, RESP_INLINE_BYTES_MAX
from ....protocol.databases import bare
from .. import units
from ..arguments import integer, syntax, word
from ..connection import Connection
from ..rows import ROWS, answers
from ..units import ReplySize

_OPTIONS: Final = dict(ROWS["MIGRATE"].keys_after[1])
"""With the number of their arguments."""
_ANY_SIZE: Final = ReplySize(MESSAGE_BYTES_MAX, "for_reads")
"""The client does not get the payload, so `--resp-output` does not limit it."""


class _Target:
    """A connection to the other server. Raises ResponseError (IOERR)."""

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_s = timeout_ms / 1000
        self._reader: Any = None
        self._writer: Any = None

    async def _wait(self, what: Any, doing: str) -> Any:
        try:
            return await asyncio.wait_for(what, self._timeout_s)
        except (OSError, ValueError, OverflowError):
            raise ResponseError("IOERR", f"error or timeout {doing} the target instance") from None

    async def connect(self, host: str, port: int) -> None:
        self._reader, self._writer = await self._wait(asyncio.open_connection(host, port, limit=RESP_INLINE_BYTES_MAX), "connecting to")

    async def ask(self, *args: Any) -> None:
        """Give a command that is answered by OK. Raises CommandFailed for any other answer."""
        parts = [part if isinstance(part, bytes) else str(part).encode() for part in args]
        self._writer.write(b"*%d\r\n" % len(parts))
        for part in parts:
            self._writer.writelines((b"$%d\r\n" % len(part), part, b"\r\n"))
        await self._wait(self._writer.drain(), "writing to")
        line = await self._wait(self._reader.readline(), "reading from")
        if not line.endswith(b"\r\n"):
            raise ResponseError("IOERR", "error or timeout reading from the target instance")
        if not line.startswith(b"+"):
            raise CommandFailed("ERR", f"Target instance replied with error: {line[1:-2].decode('utf-8', 'replace')}")

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()


@answers("MIGRATE")
async def migrate(client: Connection, args: list[bytes]) -> Any:
    port, database, timeout_ms = integer(args[2]), integer(args[4]), integer(args[5])
    found: dict[str, list[bytes]] = {}
    keys, at = [args[3]], 6
    while at < len(args):
        name = word(args[at])
        if name == "KEYS":
            if args[3]:
                raise CommandFailed("ERR", "When using MIGRATE KEYS option, the key argument must be set to the empty string")
            keys = args[at + 1 :]
            break
        if name not in _OPTIONS or at + _OPTIONS[name] >= len(args):
            raise syntax()
        found[name] = args[at + 1 : at + 1 + _OPTIONS[name]]
        at += 1 + _OPTIONS[name]
    gateway = client.gateway
    if not any([await gateway.ask("KEYSTAMP", key) for key in keys]):
        return "NOKEY"
    target = _Target(timeout_ms if timeout_ms > 0 else MIGRATE_TIMEOUT_MS)
    try:
        await target.connect(args[1].decode("utf-8", "replace"), port)
        if login := found.get("AUTH2") or found.get("AUTH"):
            await target.ask("AUTH", *login)
        await target.ask("SELECT", database)
        error: CommandFailed | None = None
        for key in keys:
            try:
                await _send(client, target, key, copy="COPY" in found, replace="REPLACE" in found)
            except CommandFailed as refused:
                # The others go all the same.
                error = error or refused
        if error is not None:
            raise error
    finally:
        target.close()
    return "OK"


async def _send(client: Connection, target: _Target, key: bytes, *, copy: bool, replace: bool) -> None:
    gateway = client.gateway
    for _ in range(MIGRATE_TRIES_MAX):
        stamp = await gateway.ask("KEYSTAMP", key)
        left_ms, payload = await gateway.ask("PTTL", key), await gateway.ask("DUMP", key, options=_ANY_SIZE)
        if payload is None or left_ms == -2:
            return
        await target.ask("RESTORE", bare(key), 0 if left_ms == -1 else max(left_ms, 1), payload, *(["REPLACE"] if replace else []))
        if copy:
            return
        commands: list[list[Any]] = [["CHECKSTAMP", key, stamp], ["DEL", key]]
        results = await units.transaction(client, commands)
        if not units.is_conflict(results[0]):
            for result in results:
                if isinstance(result, Exception):
                    raise result
            return
        # What is there is ours, and old.
        replace = True
    raise CommandFailed("ERR", "a key kept changing during the transfer: it was copied, but not deleted here")
