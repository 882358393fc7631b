"""The options of `shmcache top`, and its output for scripts, pipes and dumb terminals."""

import json
import os
import shutil
import sys
from contextlib import closing
from threading import Event
from typing import Annotated

import typer

from ..instance import UrlOrName
from ..options import Timeout
from ..pipe import end_with_reader

_FIRST_S = 1.0
"""A printed screen stays, so it waits for enough samples to have hot keys."""


def register(app: typer.Typer) -> None:
    app.command("top")(top)


def top(
    url: UrlOrName = None,
    interval: Annotated[float, typer.Option("--interval", "-i", help="Refresh interval in seconds, from 0.1 to 3600.")] = 1.0,
    once: Annotated[bool, typer.Option("--once", help="Print one screen and exit.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one line of JSON per interval.")] = False,
    timeout: Timeout = 5.0,
) -> None:
    """Monitor an instance live: load per shard, hot keys, slow commands, replication, persistence and warnings."""
    from shmcache.server.metrics.readings import LocalSource, Source, views

    from ..connection import parse_target
    from .remote import RemoteSource
    from .screen import Screen
    from .session import watch
    from .terminal import has_blocks, is_interactive

    if not 0.1 <= interval <= 3600:
        raise typer.BadParameter(f"{interval:g} is not between 0.1 and 3600", param_hint="--interval")
    target = parse_target(url)

    def connect() -> Source:
        return LocalSource(target.instance) if target.instance else RemoteSource(target, timeout)

    screen = Screen(interval, sys.stdout.encoding, has_blocks(os.environ))
    if not once and not as_json and is_interactive():
        watch(connect, screen)
        return
    end_with_reader()
    with closing(connect()) as source:
        for view in views(source, interval, Event(), first_s=_FIRST_S):
            if as_json:
                print(json.dumps(view), flush=True)
            else:
                screen.add(view)
                lines = screen.lines(*shutil.get_terminal_size(), has_keys=False)
                print("\n".join(line.text for line in lines), end="\n" if once else "\n\n", flush=True)
            if once:
                return
