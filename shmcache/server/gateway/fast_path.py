"""Who is on the fast path: connections that send only plain commands are served by threads of the engine (`_engine.FastPath`), without Python.

A connection enters after some plain packets, if nobody has to hear of single commands or changes (`is_open`). It comes back when it sends anything
else, or when this module asks for it, and everything works as if it had never been away.
"""

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ..._engine import FAST_PATH_RESULTS, FAST_PATH_UNTAKEN, EngineError, FastPath, Pages
from ...client.exchange import Reply, batch_bytes
from ...client.routes import Attachment
from ...client.session import BATCH_COMMANDS_MAX
from ...limits import (
    MESSAGE_BYTES_MAX,
    RESP_FAST_PATH_CALM_S,
    RESP_FAST_PATH_PACKETS,
    RESP_FAST_PATH_PACKETS_MAX,
    RESP_FAST_PATHS_MAX,
)
from ...protocol.lines import SCHEME, Opening
from .groups import PackedGroup
from .packed import PackedRun, WovenPart, WovenRun
from .replies import ERRORS

if TYPE_CHECKING:
    from .connection import Connection
    from .gateway import Gateway

_ALL: Final = 2**64 - 1
_WORTH_IT: Final = 16
"""A stay of so many times the packets that it takes to enter was worth it."""


def _open_lines(endpoints: Sequence[str]) -> list[tuple[int, int]]:
    """Descriptors of a line to each worker. Raises OSError if one does not take it."""
    found: list[tuple[int, int]] = []
    try:
        for endpoint in endpoints:
            opening = Opening(endpoint, waits=False, is_large=True)
            try:
                line = opening.descriptors()
            finally:
                opening.close()
            if line is None:
                raise TimeoutError(f"{endpoint} is busy")
            found.append(line)
    except BaseException:
        close_lines(found)
        raise
    return found


def close_lines(lines: Sequence[tuple[int, int]]) -> None:
    for line in lines:
        for descriptor in line:
            os.close(descriptor)


class FastPaths:
    """Those of one gateway, for the instance as it is now."""

    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._paths: list[FastPath] = []
        self._former: list[FastPath] = []
        """Paths of the instance as it was, until their last connection has left."""
        self._attachment: Attachment | None = None
        self._opening: asyncio.Task[None] | None = None
        self._closed_until = 0.0
        self._next = 0
        self.clients = 0
        """How many connections are there."""

    # --- entering -----------------------------------------------------------------------------------
    def enter(self, connection: "Connection", data: bytes) -> bool:
        """Have a connection that rests served there from its packet `data` on; whether it is."""
        gateway = self._gateway
        # Each takes a second descriptor there.
        if not self.is_open or self.clients >= gateway.clients_possible - gateway.clients_max:
            return False
        if self._attachment is not gateway.attachment_lately(gateway.loop.time()) or not self._paths:
            self._renew()
            return False
        path = self._paths[self._next % len(self._paths)]
        self._next += 1
        try:
            if not path.add(connection.id, connection.descriptor, connection.resp == 3, connection.scope, data):
                self._renew()
                return False
        except EngineError:
            return False
        connection.transport.pause_reading()
        connection.path = path
        self.clients += 1
        return True

    @property
    def is_open(self) -> bool:
        """Whether nobody has to see single commands."""
        return not self._gateway.is_careful and self._gateway.loop.time() >= self._closed_until

    def _renew(self) -> None:
        """Make paths for the instance as it is now, if there is none under way."""
        if self._opening is None:
            self._opening = self._gateway.loop.create_task(self._open())
            self._opening.add_done_callback(self._opened)

    def _opened(self, task: asyncio.Task[None]) -> None:
        self._opening = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self._gateway.log.error("the fast path could not be opened", exc_info=error)

    async def _open(self) -> None:
        gateway = self._gateway
        self._retire()
        attachment, guards = gateway.attachment(), gateway.route.guards()
        targets = [] if attachment is None else [target.endpoint for target in attachment.targets if target is not None]
        packer = gateway.packer
        if attachment is None or packer is None or not guards or len(targets) != gateway.slots.shards or not all(target.startswith(SCHEME) for target in targets):
            self._closed_until = gateway.loop.time() + RESP_FAST_PATH_CALM_S
            return
        guards.append((Pages(gateway.guard.turn_descriptor), 0, gateway.guard.seen))
        lease, is_read_only = None, False
        if gateway.node is not None:
            guard, lease, is_read_only = gateway.node.fast_path_terms()
            guards.append(guard)
        paths = max(1, min(RESP_FAST_PATHS_MAX, len(targets) // gateway.settings.processes))
        limits = MESSAGE_BYTES_MAX, BATCH_COMMANDS_MAX // 2, batch_bytes(gateway.route) // 2
        for number in range(paths):
            try:
                lines = await gateway.loop.run_in_executor(None, _open_lines, targets)
                try:
                    path = FastPath(attachment.reader, packer, lines, guards, attachment.snapshot.epoch, *limits, number, lease, is_read_only)
                finally:
                    close_lines(lines)
            except (OSError, EngineError):
                # A worker is busy, or just ending; or this process has no descriptors left.
                self._closed_until = gateway.loop.time() + RESP_FAST_PATH_CALM_S
                return self._retire()
            gateway.loop.add_reader(path.fileno(), self._hear, path)
            path.tell(gateway.changes.is_needed)
            self._paths.append(path)
        self._attachment = attachment

    # --- changes ------------------------------------------------------------------------------------
    def tell(self) -> None:
        """Somebody needs to hear of changes before their authors are answered; or nobody does any more."""
        is_needed = self._gateway.changes.is_needed
        for path in (*self._paths, *self._former):
            path.tell(is_needed)
            if not is_needed:
                path.let_go(_ALL)

    def _settle(self, path: FastPath, message: int) -> None:
        """Let replies of writes, up to this one, go when all have been told that need to."""
        served = self._gateway.settle()
        if served is None:
            path.let_go(message)
            self._gateway.tracking.tell_answered()
            return
        served.add_done_callback(lambda _: path.let_go(message))

    # --- leaving ------------------------------------------------------------------------------------
    def clear(self) -> None:
        """Have all connections come back. None begins another packet there."""
        self._closed_until = self._gateway.loop.time() + RESP_FAST_PATH_CALM_S
        if self.clients:
            for path in self._paths:
                path.remove_all()

    def _retire(self) -> None:
        """Have all connections leave for good. A path ends with its last one."""
        self._attachment = None
        paths, self._paths = self._paths, []
        self._former += paths
        for path in paths:
            path.remove_all()
            self._hear(path)

    def _end(self, path: FastPath) -> None:
        self.count(path)
        self._gateway.loop.remove_reader(path.fileno())
        path.close()

    def forget(self, connection: "Connection") -> None:
        """It is gone."""
        if connection.path is not None:
            connection.path.forget(connection.id)
            connection.path = None
            self.clients -= 1

    def _hear(self, path: FastPath) -> None:
        """Take back those that have left; tell of what was written."""
        left, message, has_slow, waited_s, is_broken = path.take_news()
        if is_broken:
            return self._give_up(path)
        if message:
            self._settle(path, message)
        if has_slow:
            # As long as it is known whose they were.
            self.count(path)
        if waited_s:
            # Perhaps for the end of a script.
            self._gateway.lanes.review_later()
        for id_, packets, unsent, parts, order, rest in left:
            connection = self._gateway.clients.get(id_)
            if connection is None or connection.path is not path:
                continue
            connection.path = None
            self.clients -= 1
            if packets > _WORTH_IT * connection.packets_needed:
                connection.packets_needed = RESP_FAST_PATH_PACKETS
            else:
                connection.packets_needed = min(2 * connection.packets_needed, RESP_FAST_PATH_PACKETS_MAX)
            connection.packets_left = connection.packets_needed
            connection.come_back(unsent, partial(self._ask_again, connection, parts, order) if parts else None, rest)
        # One that has left since `take_news` is told of by and by.
        if path in self._former and not len(path) and not any(one.path is path for one in self._gateway.clients.values()):
            self._former.remove(path)
            self._end(path)

    def _give_up(self, path: FastPath) -> None:
        """Its clients find their connections closed, and may begin anew."""
        self._gateway.log.error("a thread of the fast path has failed", clients=len(path))
        for connection in list(self._gateway.clients.values()):
            if connection.path is path:
                connection.transport.abort()
        for paths in (self._paths, self._former):
            if path in paths:
                paths.remove(path)
        self._end(path)

    def _ask_again(self, connection: "Connection", parts: list[Any], order: bytes) -> None:
        """A packet that a shard did not answer plainly goes on as if it had come by a lane."""
        lanes = self._gateway.lanes
        items: list[Any] = []
        if len(parts) == 1:
            (_, slot, count, writes, is_transaction, body), _ = parts[0]
            items.append((PackedGroup if is_transaction else PackedRun)(connection, slot, count, writes, body))
            connection.pending.append(items[0])
        else:
            woven = WovenRun(connection, order)
            connection.pending.append(woven)
            for number, ((_, slot, count, writes, _, body), _) in enumerate(parts):
                items.append(WovenPart(woven, number, slot, count, writes, body))
        for item, ((shard, *_), (kind, header, payload)) in zip(items, parts, strict=True):
            if kind == FAST_PATH_RESULTS:
                lanes.take_over(shard, item, payload)
            elif header is not None and payload is not None:
                lanes.take_over(shard, item, Reply(header, payload))
            else:
                lanes.take_over(shard, item, None, is_taken=kind != FAST_PATH_UNTAKEN)

    # --- figures ------------------------------------------------------------------------------------
    def count(self, *paths: FastPath) -> None:
        """Add what was done there to the gateway's counters."""
        gateway = self._gateway
        for path in paths or (*self._paths, *self._former):
            commands, (transactions, took_s), received, sent, waited_s, errors, slow = path.take_counts(gateway.lanes.slow_s, gateway.calls.engine)
            gateway.commands += commands
            gateway.bytes_in += received
            gateway.bytes_out += sent
            gateway.lanes.waited_s += waited_s
            if transactions:
                gateway.calls.note("MULTI", 0, failed=False, calls=transactions)
                gateway.calls.note("EXEC", int(took_s * 1e9 / transactions), failed=False, calls=transactions)
            for code, count in errors.items():
                ERRORS.note(code, count)
            for took, ago, number, senders in slow:
                gateway.slowlog.note_message(took, number, [(count, gateway.clients.get(id_)) for count, id_ in senders], ago)

    def waits_since(self) -> float:
        """Since when the oldest message of theirs waits for its answer, by `time.monotonic`."""
        waited = [waited_s for path in (*self._paths, *self._former) if (waited_s := path.waited_s)]
        return time.monotonic() - max(waited) if waited else math.inf

    def look(self) -> None:
        """Bring up to date what connections there have sent last, and when."""
        now = self._gateway.loop.time()
        for path in self._paths:
            for id_, ago, last in path.heard():
                if (connection := self._gateway.clients.get(id_)) is not None:
                    connection.heard, connection.last_read = now - ago, last

    def close(self) -> None:
        if self._opening is not None:
            self._opening.cancel()
        for path in (*self._paths, *self._former):
            with contextlib.suppress(EngineError):
                self._end(path)
