"""The options of `shmcache top`, and its output for scripts, pipes and dumb terminals."""

import json
import os
import shutil
import sys
from collections.abc import Generator
from contextlib import closing, nullcontext
from threading import Event
from typing import Annotated, Any

import typer

from ..common.connection import parse_target
from ..common.instance import UrlOrName
from ..common.options import Timeout
from ..common.pipe import end_with_reader
from ..common.sets import ThisNode, find_sets

_FIRST_S = 1.0
"""A printed screen stays, so it waits for enough samples to have hot keys."""


def register(app: typer.Typer) -> None:
    app.command("top")(top)


def top(
    url: UrlOrName = None,
    interval: Annotated[float, typer.Option("--interval", "-i", help="Refresh interval in seconds, from 0.1 to 3600.")] = 1.0,
    once: Annotated[bool, typer.Option("--once", help="Print one screen and exit.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one line of JSON per interval.")] = False,
    this_node: ThisNode = False,
    timeout: Timeout = 5.0,
) -> None:
    """Monitor an instance or a cluster live: load per set and shard, hot keys, slow commands, replication, persistence and warnings."""
    from shmcache.server.metrics.readings import LocalSource, Source, views

    from .cluster import with_sets
    from .remote import RemoteSource
    from .screen import Screen
    from .session import watch
    from .terminal import has_blocks, is_interactive

    if not 0.1 <= interval <= 3600:
        raise typer.BadParameter(f"{interval:g} is not between 0.1 and 3600", param_hint="--interval")
    target = parse_target(url)

    # Once only: its note must not appear on the live screen.
    is_sharded = find_sets(target, timeout, this_node=this_node) is not None

    def connect(stop: Event, **first: float) -> Generator[dict[str, Any]]:
        sets = find_sets(target, timeout) if is_sharded else None
        source: Source = LocalSource(target.instance) if target.instance else RemoteSource(target, timeout)
        with closing(source), sets or nullcontext():
            own = views(source, interval, stop, **first)
            yield from with_sets(own, sets) if sets else own

    screen = Screen(interval, sys.stdout.encoding, has_blocks(os.environ))
    if not once and not as_json and is_interactive():
        watch(connect, screen)
        return
    end_with_reader()
    with closing(connect(Event(), first_s=_FIRST_S)) as found:
        for view in found:
            if as_json:
                print(json.dumps(view), flush=True)
            else:
                screen.add(view)
                lines = screen.lines(*shutil.get_terminal_size(), has_keys=False)
                print("\n".join(line.text for line in lines), end="\n" if once else "\n\n", flush=True)
            if once:
                return
