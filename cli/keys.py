"""`shmcache get`, `set`, `del`, `scan`: the everyday commands for scripts."""

import math
from typing import Annotated, Any

import typer

from .common.connection import note_scope, open_client
from .common.instance import Url
from .common.options import Database, Timeout
from .common.outcome import fail
from .common.pipe import end_with_reader
from .common.words import DataCommand
from .data import actions
from .data.arguments import as_bytes


def register(app: typer.Typer) -> None:
    app.command("get", cls=DataCommand)(get)
    app.command("set", cls=DataCommand)(set_)
    app.command("del", cls=DataCommand)(delete)
    app.command("scan", cls=DataCommand)(scan)


def get(
    key: Annotated[str, typer.Argument(help="Name of the key.")],
    raw: Annotated[bool, typer.Option("--raw", help="Print the stored bytes without decoding a Cache value.")] = False,
    database: Database = 0,
    url: Url = None,
    timeout: Timeout = actions.TIMEOUT_S,
) -> None:
    """Print a key's value and a newline. Cache values are decoded. Exits with 1 if the key does not exist, or one of its tags was deleted."""
    actions.get(actions.Place(url, timeout, database), key, raw=raw)


def set_(
    key: Annotated[str, typer.Argument(help="Name of the key.")],
    value: Annotated[str, typer.Argument(help="Value to store; - reads it from stdin.")],
    ex: Annotated[float | None, typer.Option("--ex", help="TTL in seconds.")] = None,
    nx: Annotated[bool, typer.Option("--nx", help="Set the key only if it does not exist.")] = False,
    xx: Annotated[bool, typer.Option("--xx", help="Set the key only if it exists.")] = False,
    keepttl: Annotated[bool, typer.Option("--keepttl", help="Keep the key's current TTL.")] = False,
    database: Database = 0,
    url: Url = None,
    timeout: Timeout = actions.TIMEOUT_S,
) -> None:
    """Set a key. Exits with 1 if --nx or --xx prevents the write."""
    if ex is not None and not 0 < ex < math.inf:
        fail(f"--ex needs a positive number of seconds, not {ex:g}")
    px = None if ex is None else max(1, round(ex * 1000))
    actions.set_(actions.Place(url, timeout, database), key, value, px=px, nx=nx, xx=xx, keepttl=keepttl)


def delete(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="Keys to delete.")],
    database: Database = 0,
    url: Url = None,
    timeout: Timeout = actions.TIMEOUT_S,
) -> None:
    """Delete keys and print the number deleted."""
    actions.delete(actions.Place(url, timeout, database), keys)


def scan(
    match: Annotated[str | None, typer.Option("--match", "-m", help="Glob pattern that keys must match.")] = None,
    count: Annotated[int, typer.Option("--count", help="Keys to examine per SCAN call.", min=1)] = 1000,
    kind: Annotated[str | None, typer.Option("--type", help="List only keys of this type.")] = None,
    database: Database = 0,
    url: Url = None,
    timeout: Timeout = actions.TIMEOUT_S,
) -> None:
    """List keys, one per line."""
    from .common.reply import write

    end_with_reader()
    with open_client(url, timeout, database) as client:
        note_scope(client, url, ("SCAN", 0), timeout)
        pattern = None if match is None else as_bytes(match)
        cursor, has_moved, first = None, False, dict[str, int]()
        while cursor != 0:
            cursor, keys = client.scan(cursor or 0, pattern, count, kind)
            for key in keys:
                write(key, keep="")
            has_moved |= any(first.setdefault(name, mark) != mark for name, mark in _slot_marks(client).items())
    if has_moved:
        fail("slots have moved during the scan, so some keys may be listed twice")


def _slot_marks(client: Any) -> dict[str, int]:
    """What the client knows: each set's served slots, and under an empty name the version of the owners."""
    if client._sets is None:
        return {}
    layout = client._sets.layout
    return {"": layout.owners.version} | {name: served.mask for name, served in layout.served.items()}
