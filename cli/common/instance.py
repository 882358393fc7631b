"""The instance that a command works on, chosen in the same ways for every command:

NAME behind the command, where nothing else can stand there; `--name NAME`; `--url URL` before or behind the command; else the
variable SHMCACHE_URL; else the instance of the current directory's project, `default`, or the only one that runs.

A command declares a parameter of one of the types below. `add_choice` replaces it by the arguments and options that people type, so that no
command reads them itself.
"""

import functools
import inspect
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Final, get_args

import typer

from shmcache.errors import ConfigError

from .connection import DEFAULT_INSTANCE, VARIABLE, chosen, parse_target
from .declarations import CONTEXT, all_commands, declare, keyword


@dataclass(frozen=True, slots=True)
class Choice:
    """How a command takes its instance. `is_local`: it gets the name of an instance on this host, not a URL; `has_argument`: NAME may stand last;
    `or_all`: it gets None, which means all of this host, if nothing is said on the command line."""

    is_local: bool
    has_argument: bool
    or_all: bool = False


Url = Annotated[str | None, Choice(is_local=False, has_argument=False)]
"""A URL, or None if there is no address. The command's own arguments are data."""
UrlOrName = Annotated[str | None, Choice(is_local=False, has_argument=True)]
Instance = Annotated[str, Choice(is_local=True, has_argument=True)]
"""The name of an instance on this host."""
InstanceOption = Annotated[str, Choice(is_local=True, has_argument=False)]
InstanceOrAll = Annotated[str | None, Choice(is_local=True, has_argument=True, or_all=True)]

_NAME: Final = Annotated[str | None, typer.Argument(metavar="NAME", help="Instance to use, as a name or a URL, like --name or --url.", show_default=False)]
_NAME_OPTION: Final = Annotated[str | None, typer.Option("--name", help="Name of an instance on this host.", show_default=False)]
_URL_OPTION: Final = Annotated[
    str | None,
    typer.Option(
        "--url",
        "-u",
        help=f"URL of the instance: shm://NAME or tcp://HOST:PORT, with commas between a cluster's nodes. Default: {VARIABLE}, then this project's instance, shm://default, or the only one that runs.",
        show_default=False,
    ),
]


def named_by_variable() -> str | None:
    """The instance of this host that SHMCACHE_URL names; None if it names none."""
    url = os.environ.get(VARIABLE)
    return parse_target(url).instance if url else None


def running_here() -> str | None:
    """The instance of the current directory's project; None unless it runs."""
    from shmcache.client.routing.projects import working_project
    from shmcache.protocol.shm.presence import is_running
    from shmcache.protocol.shm.search import instance_here

    return name if is_running(name := instance_here(working_project())) else None


def local_name(command: str, url: str | None) -> str:
    """The name of an instance on this host. Raises ConfigError for another host's."""
    target = parse_target(url)
    if target.instance is None:
        raise ConfigError(f"{command} needs an instance on this host, but {url} is a network address: use `shmcache {command} --name NAME` on its host")
    if command == "stop" and not url and target.instance not in (DEFAULT_INSTANCE, running_here()):
        # Otherwise a second `shmcache stop` would stop another project's instance.
        raise ConfigError(
            f"this directory's project has no running instance; `shmcache stop {target.instance}` stops the only one"
        )
    return target.instance


def add_choice(app: typer.Typer) -> None:
    """Let every command of the app take its instance as this module says."""
    for words, command in all_commands(app):
        assert command.callback is not None
        for parameter in inspect.signature(command.callback).parameters.values():
            choice = next((part for part in get_args(parameter.annotation) if isinstance(part, Choice)), None)
            if choice is not None:
                command.callback = _with_choice(command.callback, parameter.name, choice, words)
                break


def _with_choice(function: Callable[..., Any], name: str, choice: Choice, words: str) -> Callable[..., Any]:
    @functools.wraps(function)
    def command(context: typer.Context, **given: Any) -> Any:
        said = [given.pop("instance_argument", None), given.pop("instance_option"), given.pop("instance_url"), context.obj]
        url = chosen([each for each in said if each], None if choice.or_all else os.environ.get(VARIABLE))
        return function(**given, **{name: local_name(words, url) if choice.is_local and (url or not choice.or_all) else url})

    signature = inspect.signature(function)
    own = [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in signature.parameters.values() if parameter.name != name]
    added: dict[str, Any] = {"instance_option": _NAME_OPTION, "instance_url": _URL_OPTION}
    if choice.has_argument:
        added = {"instance_argument": _NAME} | added
    return declare(command, [CONTEXT, *own, *(keyword(each, kind) for each, kind in added.items())])
