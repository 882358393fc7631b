"""Options that several commands share."""

import functools
import inspect
import math
import os
from collections.abc import Callable
from typing import Annotated, Any

import typer

from shmcache.protocol.databases import COUNT

from .declarations import all_commands, declare, keyword

_WAIT_S_MAX = 2_000_000.0
"""poll(2) takes no more: 23 days."""


def finite(seconds: float | None) -> float | None:
    """Callback of options that are a wait, for which people write `inf`."""
    if seconds is not None and math.isnan(seconds):
        raise typer.BadParameter("nan is not a number of seconds")
    return seconds and max(-_WAIT_S_MAX, min(seconds, _WAIT_S_MAX))


Timeout = Annotated[float, typer.Option("--timeout", help="Request timeout in seconds.", min=0.001, callback=finite)]
Database = Annotated[int, typer.Option("-n", help="Database number. It must come before the first argument.", min=0, max=COUNT - 1)]
Json = Annotated[bool, typer.Option("--json", help="Print JSON.")]
ServerKey = Annotated[
    str | None,
    typer.Option(
        "--server-key",
        help="For tcp:// with CURVE: the server's public key or its file. Default: SHMCACHE_SERVER_KEY.",
        show_default=False,
    ),
]
ClientKey = Annotated[
    str | None,
    typer.Option(
        "--client-key",
        help="For tcp:// with CURVE: this client's key file. Default: SHMCACHE_CLIENT_KEY.",
        show_default=False,
    ),
]
_KEYS: dict[str, Any] = {"server_key": ServerKey, "client_key": ClientKey}


def add_key_options(app: typer.Typer) -> None:
    """Give every command that speaks to another host (--url, --against) the options of CURVE too.

    They set the variables that clients look at, so that no command has to pass them on.
    """
    for _, command in all_commands(app):
        parameters = inspect.signature(command.callback).parameters.keys() if command.callback is not None else set()
        # Groups of commands are made once, and the app that they belong to anew for each call.
        if command.callback is not None and {"url", "against"} & parameters and not _KEYS.keys() & parameters:
            command.callback = _with_keys(command.callback)


def _with_keys(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def command(**given: Any) -> Any:
        for name in _KEYS:
            value = given.pop(name)
            if value is not None:
                os.environ[f"SHMCACHE_{name.upper()}"] = value
        return function(**given)

    added = (keyword(name, kind) for name, kind in _KEYS.items())
    return declare(command, [*inspect.signature(function).parameters.values(), *added])
