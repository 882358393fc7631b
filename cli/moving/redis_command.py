"""`shmcache import redis://...`: copy a Redis that runs."""

import re
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Annotated

import typer

from shmcache.errors import ConfigError
from shmcache.limits import REDIS_PAGE_KEYS_MAX
from shmcache.protocol.shown import shown

from ..common.connection import client_url, open_client
from ..common.instance import UrlOrName
from ..common.options import Json, finite
from .command import Keep, report


def register(app: typer.Typer) -> None:
    app.command("import")(import_)


def import_(
    source: Annotated[
        str,
        typer.Argument(metavar="SOURCE", help="redis://[USER:PASSWORD@]HOST:PORT/DB; rediss:// and unix:// also work. The password can be in REDISCLI_AUTH."),
    ],
    url: UrlOrName = None,
    match: Annotated[str, typer.Option("--match", "-m", help="Copy only keys that match this glob pattern.", show_default=False)] = "",
    rate: Annotated[int, typer.Option("--rate", help="Maximum keys per second; 0: no limit.", min=0)] = 0,
    page: Annotated[int, typer.Option("--page", help="Keys to request per SCAN call.", min=1, max=REDIS_PAGE_KEYS_MAX)] = 1000,
    keep: Keep = False,
    one_node: Annotated[bool, typer.Option("--one-node", help="Of a Redis Cluster, copy only the given node instead of all primaries.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Resume an interrupted import.")] = False,
    state: Annotated[
        Path | None, typer.Option("--state", help="State file for --resume. Default: a file named after the source, in the current directory.", show_default=False)
    ] = None,
    as_json: Json = False,
    timeout: Annotated[float, typer.Option("--timeout", help="Timeout for each batch, in seconds.", min=0.001, callback=finite)] = 30.0,
    sentinel: Annotated[str, typer.Option("--sentinel", metavar="NAME", help="SOURCE is a Sentinel: import its primary of this name.", show_default=False)] = "",
    follow: Annotated[bool, typer.Option("--follow", help="Attach as a replica and keep applying the source's writes. Locks the target, which must be empty.")] = False,
    cutover: Annotated[
        bool, typer.Option("--cutover", help="Follow, compare all keys, pause the source's writes and open the target. After your confirmation the source refuses writes.")
    ] = False,
    abort: Annotated[bool, typer.Option("--abort", help="Give up a --follow or --cutover: unlock the target and end the source's pause.")] = False,
) -> None:
    """Copy the data of a running Redis server or Redis Cluster, with TTLs. Exits with 1 and counts the missing keys if the import is incomplete."""
    from ..common.progress import progress_bar

    if not source.startswith(("redis://", "rediss://", "unix://")):
        raise ConfigError(f"{source!r} is not a redis://, rediss:// or unix:// URL; for a file, use `shmcache snapshot import FILE`")
    from .loading import Loader
    from .redis_cluster import RedisCluster
    from .redis_copy import RedisSource, State, copy
    from .redis_node import Address
    from .redis_sentinel import Sentinels

    address = Address(source)
    if follow or cutover or abort:
        from ..following import session
        from ..following.console import Console

        given = {"--match": match, "--rate": rate, "--keep": keep, "--one-node": one_node, "--resume": resume, "--state": state}
        given |= {"--follow": follow, "--cutover": cutover} if abort else {}
        if others := [name for name, value in given.items() if value]:
            raise ConfigError(f"{others[0]} cannot be combined with {'--abort' if abort else '--cutover' if cutover else '--follow'}")
        if abort:
            return session.abort(address, sentinel, url, timeout, Console(as_json))
        return session.follow(address, sentinel, url, timeout, Console(as_json), cuts_over=cutover)
    if sentinel:
        with closing(Sentinels(address, sentinel)) as sentinels:
            address = sentinels.locate()
    origin = RedisSource(address)
    path = state or Path(f"shmcache-import-{re.sub(r'[^A-Za-z0-9._-]+', '-', origin.shown.partition('://')[2])}.json")
    progress = State(origin.shown, client_url(url) or "shm://default", match)
    if resume:
        progress.go_on(path)

    def say(text: str) -> None:
        print(f"shmcache: {shown(text)}", file=sys.stderr)

    began = time.monotonic()
    with open_client(url, timeout) as client, closing(origin), ExitStack() as held:
        origin.open()
        whole: RedisSource | RedisCluster = origin
        if origin.is_cluster and not one_node:
            whole = held.enter_context(closing(RedisCluster(origin)))
            whole.open()
        else:
            for warning in origin.warnings:
                say(warning)
            if origin.is_cluster:
                say(f"{origin.shown} is one node of a cluster: repeat the import for each primary")
        # How many of the keys match is not known before the end.
        with progress_bar("import", None if match else whole.keys, "keys") as update, Loader(client, keep=keep, timeout=timeout) as loader:
            try:
                copy(whole, loader, progress, path, update, say, page=min(page, rate) if rate else page, rate=rate)
            except BaseException:
                if path.exists():
                    say(f"{progress.seen:,} keys copied; repeat the command with --resume to continue (state file: {path})")
                raise
    return report(loader, as_json, seconds=round(time.monotonic() - began, 3), source=origin.shown)
