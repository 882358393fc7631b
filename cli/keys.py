"""`shmcache get`, `set`, `del`, `scan`: the everyday commands for scripts."""

import sys
from typing import Annotated, Any

import typer

from .common.connection import note_scope, open_client
from .common.instance import Url
from .common.options import Timeout
from .common.outcome import REFUSED, fail
from .common.pipe import end_with_reader
from .common.words import DataCommand, as_bytes


def register(app: typer.Typer) -> None:
    app.command("get", cls=DataCommand)(get)
    app.command("set", cls=DataCommand)(set_)
    app.command("del", cls=DataCommand)(delete)
    app.command("scan")(scan)


def get(
    key: Annotated[str, typer.Argument(help="Name of the key.")],
    raw: Annotated[bool, typer.Option("--raw", help="Print the stored bytes without decoding a Cache value.")] = False,
    url: Url = None,
    timeout: Timeout = 5.0,
) -> None:
    """Print a key's value and a newline. Cache values are decoded. Exits with 1 if the key does not exist."""
    from .common.cached_values import readable
    from .common.reply import write

    with open_client(url, timeout) as client:
        value = client.get(as_bytes(key))
    if value is None:
        print("(nil)", file=sys.stderr)
        raise typer.Exit(REFUSED)
    write(value if raw else readable(as_bytes(key), value))


def set_(
    key: Annotated[str, typer.Argument(help="Name of the key.")],
    value: Annotated[str, typer.Argument(help="Value to store; - reads it from stdin.")],
    ex: Annotated[float | None, typer.Option("--ex", help="TTL in seconds.")] = None,
    nx: Annotated[bool, typer.Option("--nx", help="Set the key only if it does not exist.")] = False,
    xx: Annotated[bool, typer.Option("--xx", help="Set the key only if it exists.")] = False,
    keepttl: Annotated[bool, typer.Option("--keepttl", help="Keep the key's current TTL.")] = False,
    url: Url = None,
    timeout: Timeout = 5.0,
) -> None:
    """Set a key. Exits with 1 if --nx or --xx prevents the write."""
    data = sys.stdin.buffer.read() if value == "-" else as_bytes(value)
    with open_client(url, timeout) as client:
        px = None if ex is None else max(1, round(ex * 1000))
        if not client.set(as_bytes(key), data, px=px, nx=nx, xx=xx, keepttl=keepttl):
            print("(nil)", file=sys.stderr)
            raise typer.Exit(REFUSED)
    print("OK")


def delete(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="Keys to delete.")], url: Url = None, timeout: Timeout = 5.0
) -> None:
    """Delete keys and print the number deleted."""
    with open_client(url, timeout) as client:
        print(client.delete(*map(as_bytes, keys)))


def scan(
    match: Annotated[str | None, typer.Option("--match", "-m", help="Glob pattern that keys must match.")] = None,
    count: Annotated[int, typer.Option("--count", help="Keys to examine per SCAN call.", min=1)] = 1000,
    kind: Annotated[str | None, typer.Option("--type", help="List only keys of this type.")] = None,
    url: Url = None,
    timeout: Timeout = 5.0,
) -> None:
    """List keys, one per line."""
    from .common.reply import write

    end_with_reader()
    with open_client(url, timeout) as client:
        note_scope(client, url, ("SCAN", 0), timeout)
        pattern = None if match is None else as_bytes(match)
        cursor, has_moved, first = None, False, dict[str, int]()
        while cursor != 0:
            cursor, keys = client.scan(cursor or 0, pattern, count, kind)
            for key in keys:
                write(key)
            has_moved |= any(first.setdefault(name, mark) != mark for name, mark in _slot_marks(client).items())
    if has_moved:
        fail("slots have moved during the scan, so some keys may be listed twice")


def _slot_marks(client: Any) -> dict[str, int]:
    """What the client knows: each set's served slots, and under an empty name the version of the owners."""
    if client._sets is None:
        return {}
    layout = client._sets.layout
    return {"": layout.owners.version} | {name: served.mask for name, served in layout.served.items()}
