"""Client-side caching: who has read which key, and who is told when one is changed.

A key is remembered before it is read. If it was changed before the reply of a shard came, the client is told once more after the reply: whether what it
was given is older or newer than the change is not known, and to forget a value that is right costs only time.
"""

from collections.abc import Collection, Iterable
from typing import Any, Final

from ...limits import RESP_TRACKED_KEYS_MAX
from ...protocol.commands import READ_ONLY
from ...protocol.databases import bare
from ...protocol.scripts import is_told
from ...protocol.waits import wait_at
from . import leasing, local_reads, monitoring
from .changes import FLUSHED, Change
from .connection import Connection
from .databases import leaving, read_keys
from .entries import out_or_pending
from .loops import OwnWrites
from .replies import ENCODERS, Push
from .rows import Row, find
from .shapes import encoder_for

_TURNS: Final = 5
_LATE_S: Final = 0.001
CHANNEL: Final = b"__redis__:invalidate"
"""Where a RESP2 client is told of invalid keys."""


def _reads(name: bytes) -> bool:
    row = find(name)
    return row is not None and "readonly" in row.flags


class Tracking:
    """What one client asked for."""

    def __init__(self, client: Connection) -> None:
        self.client = client
        self.is_broadcast = self.is_optin = self.is_optout = self.no_loop = False
        self.redirect = 0
        """Id of the client that is told instead; 0: itself."""
        self.is_broken = False
        """That client is gone."""
        self.prefixes: list[bytes] = []
        self.caching: bool | None = None
        """CLIENT CACHING, for the next command or transaction."""
        self.own = OwnWrites()

    @property
    def looks(self) -> bool:
        """Whether the commands of this client have to be looked at."""
        return not self.is_broadcast or self.no_loop

    @property
    def table(self) -> "Table":
        table: Table = self.client.gateway.tracking
        return table

    def wants(self) -> bool:
        """Whether keys that are read now are to be remembered."""
        if self.is_broadcast:
            return False
        return self.caching is True if self.is_optin else self.caching is not False or not self.is_optout

    def step(self, row: Row, args: list[Any], attachment: Any) -> bool:
        """Carry out a command if it has to be done in a way of its own; whether it was."""
        client = self.client
        wants = self.wants()
        if row.name not in ("CLIENT", "MULTI", "EXEC"):
            self.caching = None
        if row.handler is not None or row.blocking or row.name in leasing.NAMES or wait_at(row.name, args) or attachment is None:
            return False
        args[0] = name = row.name
        keys = read_keys(client.database, row, args) if wants else []
        args = client.gateway.guard.signed(client, row, args, client.database, is_told=bool(keys))
        new = self.table.remember(keys, client)
        if name not in READ_ONLY and self.no_loop and (work := self.own.carried_out(client, row, args)) is not None:
            client._begin(self._considered(work, args, [], new), leaving(name, monitoring.showing(client.gateway, args, encoder_for(client.resp, name, args))))
            return True
        if not keys:
            return False
        encode = monitoring.showing(client.gateway, args, encoder_for(client.resp, name, args))
        if row.local and not client.pending:
            reply = local_reads.answer(client.gateway, attachment, args, encode)
            if reply:
                out_or_pending(client, reply, bytes)
                return True
        client._begin(self._considered(client.gateway.ask(*args), args, keys, new), encode)
        return True

    async def _considered(self, work: Any, args: list[Any], keys: list[bytes], new: list[bytes]) -> Any:
        """The result of a command that may read these keys; `new` are those that are remembered for its sake only. A script tells whether it has read anything."""
        reads = True
        self.table.remember(keys, self.client)
        try:
            result = await work
            reads = not is_told(args) or type(result) is not list or any(_reads(call[1]) for call in result[0])
            return result
        finally:
            if reads:
                self.table.look_again(keys, self)
            else:
                self.table.forget(new, self.client)

    def tell(self, keys: list[bytes] | None) -> None:
        """These keys, as they are stored, are invalid; None: all are."""
        if keys is not None:
            keys = list(map(bare, keys))
        client = self.client
        target = client
        if self.redirect:
            found = client.gateway.clients.get(self.redirect)
            if found is None:
                self.is_broken = True
                if client.resp == 3:
                    client.push(Push([b"tracking-redir-broken", self.redirect]))
                return
            target = found
        if target.resp == 3:
            self.table.tell(target, keys)
        elif target is not client and target.subscriber is not None and target.subscriber.count:
            target.transport.write(ENCODERS[2]([b"message", CHANNEL, keys]))


class Table:
    """Of one gateway process."""

    def __init__(self, gateway: Any) -> None:
        self._gateway = gateway
        self.clients: dict[int, Tracking] = {}
        self._readers: dict[bytes, set[int]] = {}
        self._prefixes: dict[bytes, dict[int, None]] = {}
        self._late: dict[Connection, list[Push]] = {}
        """What clients are told behind the replies that they wait for."""
        self.keys_max: int = RESP_TRACKED_KEYS_MAX

    @property
    def keys(self) -> int:
        return len(self._readers)

    @property
    def items(self) -> int:
        return sum(map(len, self._readers.values()))

    @property
    def prefixes(self) -> int:
        return len(self._prefixes)

    # --- clients ---
    def join(self, tracking: Tracking) -> None:
        client = tracking.client
        self._gateway.changes.need(self, self._changed, self.invalidate_all)
        self.clients[client.id] = tracking
        for prefix in tracking.prefixes:
            self._prefixes.setdefault(prefix, {})[client.id] = None
        client.tracking = tracking
        client.refresh()

    def leave(self, client: Connection) -> None:
        """What it had read is forgotten when it is changed next, or to make room."""
        self._late.pop(client, None)
        tracking = self.clients.pop(client.id, None)
        if tracking is None:
            return
        client.tracking = None
        client.refresh()
        for prefix in tracking.prefixes:
            members = self._prefixes[prefix]
            members.pop(client.id, None)
            if not members:
                del self._prefixes[prefix]
        if not self.clients:
            self._readers.clear()
            self._gateway.changes.release(self)

    def tell(self, client: Connection, keys: list[bytes] | None) -> None:
        """Send it now, or behind the reply that the client waits for: it may be its own change. Who waits for a key has nothing to do with others."""
        message = Push([b"invalidate", keys])
        waits_for_others = client.id in self._gateway.blocked and keys is not None and client.awaited.isdisjoint(keys)
        if (not client.pending and not client.busy) or waits_for_others:
            return client.push(message)
        if not self._late:
            self._gateway.loop.call_soon(self._tell_late, 1)
        self._late.setdefault(client, []).append(message)

    def _tell_late(self, turn: int) -> None:
        self.tell_answered()
        if self._late:
            # A transaction is answered some turns of the loop after its shards, a script perhaps much later.
            again = self._gateway.loop.call_later
            again(0 if turn < _TURNS else _LATE_S, self._tell_late, turn + 1)

    def tell_answered(self) -> None:
        """Those who have their replies by now. Who waits for a key hears of others meanwhile, unless that very moment it may be getting it."""
        if self._late:
            waiting = () if self._gateway.waiters.is_serving else self._gateway.blocked
            for client in [one for one in self._late if not one.pending and (not one.busy or one.id in waiting)]:
                for message in self._late.pop(client):
                    client.push(message)

    # --- keys ---
    def remember(self, keys: Collection[bytes], client: Connection) -> list[bytes]:
        """This client is about to read them; those that it had not read before."""
        readers = self._readers
        new = [key for key in keys if client.id not in readers.get(key, ())]
        if new:
            # What was written before is no news for it.
            self._gateway.changes.drain()
        for key in keys:
            readers.setdefault(key, set()).add(client.id)
        if len(readers) > self.keys_max:
            self.limit(self.keys_max)
        return new

    def forget(self, keys: Iterable[bytes], client: Connection) -> None:
        """It has not read them after all."""
        for key in keys:
            readers = self._readers.get(key)
            if readers is not None:
                readers.discard(client.id)
                if not readers:
                    del self._readers[key]

    def limit(self, keys_max: int) -> None:
        """Remember so many keys at most: those who read the others, the oldest, are told to forget them."""
        self.keys_max, readers = keys_max, self._readers
        while len(readers) > keys_max:
            oldest = next(iter(readers))
            self._tell_readers(oldest, readers.pop(oldest), {})

    def look_again(self, keys: list[bytes], tracking: Tracking) -> None:
        """A reply with these keys has come: those that were changed meanwhile are invalid, and may be changed again."""
        client = tracking.client
        if client.tracking is not tracking:
            return
        self._gateway.changes.drain()
        lost = [key for key in keys if client.id not in self._readers.get(key, ())]
        if lost:
            self.remember(lost, client)
            # After the reply.
            self._gateway.loop.call_soon(lambda: [tracking.tell([key]) for key in lost])

    def _tell_readers(self, key: bytes, readers: set[int], held: dict[int, Any]) -> None:
        for number in readers:
            tracking = self.clients.get(number)
            # One that tracks by prefixes now is told by them; what it had read before is no matter.
            if tracking is not None and not tracking.is_broadcast and number not in held:
                tracking.tell([key])

    # --- the log says ---
    def _changed(self, changes: list[Change]) -> None:
        is_flushed = False
        told: dict[bytes, dict[bytes, None]] = {}
        holding = {number: tracking.own for number, tracking in self.clients.items() if tracking.own.keys}
        for change in changes:
            what, key, _ = change
            if what == FLUSHED:
                is_flushed = True
                continue
            held = {number: own for number, own in holding.items() if own.hold(change)} if holding else {}
            readers = self._readers.pop(key, None)
            if readers is not None:
                self._tell_readers(key, readers, held)
                if held and (kept := readers & held.keys()):
                    # It is decided when the client's own write has been answered.
                    self._readers[key] = kept
            for prefix in self._prefixes:
                if bare(key).startswith(prefix):
                    told.setdefault(prefix, {})[key] = None
        if is_flushed:
            self.invalidate_all()
        for prefix, keys in told.items():
            for number in self._prefixes.get(prefix, ()):
                tracking = self.clients[number]
                mine = [key for key in keys if key not in tracking.own.keys]
                if mine:
                    tracking.tell(mine)

    def settle(self, tracking: Tracking, keys: Iterable[bytes]) -> None:
        """These keys were changed by others while a write of a client with NOLOOP was under way."""
        number = tracking.client.id
        for key in keys:
            if tracking.is_broadcast:
                if any(bare(key).startswith(prefix) for prefix in tracking.prefixes):
                    tracking.tell([key])
            elif number in self._readers.get(key, ()):
                self._readers[key].discard(number)
                tracking.tell([key])

    def invalidate_all(self) -> None:
        """Any key may have changed."""
        if self._readers or self._prefixes:
            self._readers.clear()
            for tracking in list(self.clients.values()):
                tracking.tell(None)
