"""What `get`, `set`, `del` and `exec` do with their parsed arguments."""

import sys
from typing import Any, Final, NamedTuple, NoReturn

from ..common import reply
from ..common.connection import note_scope, open_client
from ..common.outcome import REFUSED
from .arguments import as_bytes
from .cached_values import deleted_tag, is_stale, readable

TIMEOUT_S: Final = 5.0


class Place(NamedTuple):
    """The arguments of `open_client`."""

    url: str | None
    timeout: float
    database: int


def _nil() -> NoReturn:
    print("(nil)", file=sys.stderr)
    raise SystemExit(REFUSED)


def get(place: Place, key: str, *, raw: bool) -> None:
    with open_client(*place) as client:
        value = client.get(as_bytes(key))
        if value is None:
            _nil()
        if raw:
            return reply.write(value)
        if (tag := deleted_tag(client, value)) is not None:
            note = f"the value's tag {reply.quoted(tag)} was deleted; --raw prints the stored bytes"
            print(f"shmcache: {note}", file=sys.stderr)
            _nil()
    if is_stale(value):
        print("shmcache: the value is stale: its TTL has passed, so Cache.get misses", file=sys.stderr)
    reply.write(readable(as_bytes(key), value))


def set_(place: Place, key: str, value: str, **options: Any) -> None:
    data = sys.stdin.buffer.read() if value == "-" else as_bytes(value)
    with open_client(*place) as client:
        if not client.set(as_bytes(key), data, **options):
            _nil()
    print("OK")


def delete(place: Place, keys: list[str]) -> None:
    with open_client(*place) as client:
        print(client.delete(*map(as_bytes, keys)))


def execute(place: Place, words: list[str], *, raw: bool) -> None:
    from .replies import redis_reply

    name = as_bytes(words[0]).decode("utf-8", "replace").upper()
    args = (name, *map(as_bytes, words[1:]))
    with open_client(*place) as client:
        result = redis_reply(client, args)
        if name not in ("PUBLISH", "SPUBLISH"):
            note_scope(client, place.url, args, place.timeout)
    if name == "INFO":
        text = result.replace(b"\r\n", b"\n") if sys.stdout.isatty() else result
        reply.write(text.removesuffix(b"\n"))
    elif raw:
        sys.stdout.buffer.write(reply.raw(result) + b"\n")
    else:
        print(reply.formatted(result))
