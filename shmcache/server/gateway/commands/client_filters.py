"""The filters of CLIENT LIST and CLIENT KILL, with Valkey's further ones and their `NOT-` forms."""

from collections.abc import Callable
from typing import Final

from ....errors import CommandFailed
from ..arguments import integer, syntax, word
from ..connection import Connection, State

Listed = list[tuple[Connection, State]]
Test = Callable[[Connection, State], bool]
_TYPES: Final = ("NORMAL", "MASTER", "PRIMARY", "REPLICA", "SLAVE", "PUBSUB")
_TEXTS: Final[dict[str, Callable[[Connection, State], str | bytes]]] = {
    "ADDR": lambda client, _: client.peer,
    "LADDR": lambda client, _: client.local,
    "IP": lambda client, _: client.peer.rpartition(":")[0].strip("[]"),
    "USER": lambda client, _: client.user,
    "NAME": lambda client, _: client.name,
    "LIB-NAME": lambda _, state: state.library[0],
    "LIB-VER": lambda _, state: state.library[1],
}


def candidates(client: Connection, words: list[bytes]) -> list[Connection]:
    """The clients that the filters have to see. With a first filter by id, those are only the named ones."""
    if not words or word(words[0]) != "ID":
        return list(client.gateway.clients.values())
    ids = {int(text) for text in words[1:] if text.isdigit() and len(text) < 20}
    # The caller is always among them, so that wrong filters get their error.
    found = (client.gateway.roster.get(id_) for id_ in sorted({client.id, *ids}))
    return [other for other in found if other is not None]


def chosen(client: Connection, listed: Listed, words: list[bytes], *, kills: bool) -> Listed:
    """The clients that pass all filters. Raises CommandFailed."""
    skips_own, at = kills, 0
    while at < len(words):
        option, end = word(words[at]), at + 2
        name = option.removeprefix("NOT-")
        while name == "ID" and end < len(words) and words[end].lstrip(b"-").isdigit():
            end += 1
        if end > len(words):
            raise syntax()
        if option == "SKIPME" and word(words[at + 1]) in ("YES", "NO"):
            skips_own = word(words[at + 1]) == "YES"
        else:
            test = _test(client, name, words[at + 1 : end], kills)
            listed = [pair for pair in listed if test(*pair) == (name == option)]
        at = end
    return [pair for pair in listed if not (skips_own and pair[0] is client)]


def _test(client: Connection, name: str, values: list[bytes], kills: bool) -> Test:
    value, text = values[0], values[0].decode("utf-8", "surrogateescape")
    if name == "USER" and text not in client.gateway.guard.users:
        raise CommandFailed("ERR", f"No such user '{text}'")
    if name in _TEXTS:
        return lambda other, state: (
            _TEXTS[name](other, state) == (value if name.startswith(("NAME", "LIB")) else text)
        )
    if name == "ID":
        complaint = "client-id should be greater than 0" if kills else "Invalid client ID"
        ids = {integer(one, complaint) for one in values}
        if kills and min(ids) <= 0:
            raise CommandFailed("ERR", complaint)
        return lambda other, _: other.id in ids
    if name == "TYPE":
        if text.upper() not in _TYPES:
            raise CommandFailed("ERR", f"Unknown client type '{text}'")
        return lambda _, state: text.upper() == ("PUBSUB" if any(state.topics) else "NORMAL")
    if name not in ("DB", "IDLE", "MAXAGE"):
        raise syntax()
    number, now = integer(value), client.gateway.loop.time()
    if name == "DB":
        return lambda _, state: state.database == number
    if number <= 0:
        raise CommandFailed("ERR", f"{name.lower()} should be greater than 0")
    return lambda other, state: (state.idle_s if name == "IDLE" else now - other.created) >= number
