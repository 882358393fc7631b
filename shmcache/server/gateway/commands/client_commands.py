"""CLIENT and its subcommands."""

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

from ....errors import CommandFailed
from ..arguments import integer, syntax, word
from ..connection import Connection, State
from ..diagnostics.memory_figures import held_bytes
from ..replies import NO_REPLY, Verbatim
from ..rows import answers
from .client_filters import Listed, candidates, chosen
from .libraries import has_detecting_name
from .session_commands import check_name

_CLIENTS_A_TURN: Final = 100


def with_states(gateway: Any, clients: Iterable[Connection], own: Connection | None = None) -> list[tuple[Connection, State]]:
    """The clients that are not being closed, and `own`, each with its state."""
    listed = [client for client in clients if client is own or not client.is_closing]
    states = gateway.states(client.id for client in listed)
    return [(client, states[client.id]) for client in listed if client.id in states]


def line(client: Connection, state: State | None = None) -> str:
    """How CLIENT LIST shows it."""
    return " ".join(f"{name}={value}" for name, value in fields_of(client, state or client.state).items())


def fields_of(client: Connection, state: State) -> dict[str, Any]:
    sub, psub, ssub = map(len, state.topics)
    tracking, is_blocked = client.tracking, state.awaited is not None or client.id in client.gateway.blocked
    flags = "O" * client.is_monitor + "P" * any(state.topics) + "x" * (state.queued >= 0)
    flags += "b" * is_blocked + "e" * client.no_evict + "T" * client.no_touch
    if tracking is not None and state.tracking is not None:
        flags += "t" + "R" * state.tracking[0] + "B" * tracking.is_broadcast
    return {
        "id": client.id,
        "addr": client.peer,
        "laddr": client.local,
        "fd": client.descriptor,
        "name": client.name.decode("latin-1"),
        "age": int(client.gateway.loop.time() - client.created),
        "idle": int(state.idle_s),
        "flags": flags or "N",
        "db": state.database,
        "sub": sub,
        "psub": psub,
        "ssub": ssub,
        "multi": state.queued,
        "watch": len(state.watched),
        "qbuf": state.input_bytes,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": state.queued_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": state.pending,
        "omem": state.output_bytes,
        "tot-mem": held_bytes(state),
        "events": "r",
        "cmd": state.command if state.command == "NULL" else state.command.lower().replace(" ", "|"),
        "user": client.user,
        "redir": tracking.redirect if tracking is not None else -1,
        "resp": client.resp,
        "lib-name": state.library[0].decode("latin-1"),
        "lib-ver": state.library[1].decode("latin-1"),
    }


@answers("CLIENT ID")
def _id(client: Connection, args: list[bytes]) -> Any:
    return client.id


@answers("CLIENT GETNAME")
def _getname(client: Connection, args: list[bytes]) -> Any:
    return client.name or None


@answers("CLIENT SETNAME")
def _setname(client: Connection, args: list[bytes]) -> Any:
    client.name = check_name(args[2], "Client names cannot contain spaces, newlines or special characters.")
    client.has_detecting_name |= has_detecting_name(client.name)
    return "OK"


@answers("CLIENT INFO")
def _info(client: Connection, args: list[bytes]) -> Any:
    return Verbatim(line(client) + "\n")


async def in_slices(gateway: Any, clients: list[Connection], own: Connection | None = None) -> AsyncIterator[Listed]:
    """As `with_states`. Each slice takes a turn of its own."""
    for begin in range(0, len(clients), _CLIENTS_A_TURN):
        if begin:
            await gateway.turns.take()
        yield with_states(gateway, clients[begin : begin + _CLIENTS_A_TURN], own)


@answers("CLIENT LIST")
async def _list(client: Connection, args: list[bytes]) -> Any:
    slices = in_slices(client.gateway, candidates(client, args[2:]), client)
    return Verbatim("".join([line(*pair) + "\n" async for some in slices for pair in chosen(client, some, args[2:], kills=False)]))


@answers("CLIENT KILL")
async def _kill(client: Connection, args: list[bytes]) -> Any:
    filters = [b"ADDR", args[2], b"SKIPME", b"no"] if len(args) == 3 else args[2:]
    slices = in_slices(client.gateway, candidates(client, filters), client)
    found = [other async for some in slices for other, _ in chosen(client, some, filters, kills=True)]
    victims = [other for other in found if other is client or not other.is_closing]
    if len(args) == 3 and not victims:
        raise CommandFailed("ERR", "No such client")
    _end(client, victims)
    return "OK" if len(args) == 3 else len(victims)


def _end(client: Connection, victims: list[Connection]) -> None:
    for other in victims:
        if other is client:
            client.close_after_reply()
        else:
            other.abort()


@answers("CLIENT REPLY")
def _reply(client: Connection, args: list[bytes]) -> Any:
    modes = {"ON": False, "OFF": True, "SKIP": None}
    if (mode := word(args[2])) not in modes:
        raise syntax()
    client.gateway.port.mute(client.id, modes[mode])
    if mode == "ON":
        return "OK"
    return NO_REPLY


def _on_off(name: str) -> Any:
    def switch(client: Connection, args: list[bytes]) -> Any:
        if word(args[2]) not in ("ON", "OFF"):
            raise syntax()
        setattr(client, name, word(args[2]) == "ON")
        return "OK"

    return switch


@answers("CLIENT PAUSE")
def _pause(client: Connection, args: list[bytes]) -> Any:
    if len(args) > 4 or (len(args) == 4 and word(args[3]) not in ("ALL", "WRITE")):
        raise CommandFailed("ERR", "CLIENT PAUSE mode must be WRITE or ALL")
    timeout = integer(args[2], "timeout is not an integer or out of range")
    if timeout < 0:
        raise CommandFailed("ERR", "timeout is negative")
    client.gateway.pause.begin(timeout / 1000, len(args) == 3 or word(args[3]) == "ALL")
    return "OK"


@answers("CLIENT UNPAUSE")
def _unpause(client: Connection, args: list[bytes]) -> Any:
    client.gateway.pause.end()
    return "OK"


@answers("CLIENT UNBLOCK")
def _unblock(client: Connection, args: list[bytes]) -> Any:
    number = integer(args[2])
    how = word(args[3]) if len(args) > 3 else "TIMEOUT"
    if how not in ("TIMEOUT", "ERROR") or len(args) > 4:
        raise CommandFailed("ERR", "CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other = client.gateway.clients.get(number)
    return client.gateway.unblock(other, how == "ERROR") if other is not None else 0


answers("CLIENT NO-EVICT")(_on_off("no_evict"))
answers("CLIENT NO-TOUCH")(_on_off("no_touch"))
