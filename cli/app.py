"""The command tree. One module per group of commands; each adds its own to the app.

Exit codes: 0 done, 1 the request was refused (or the key is not there), 2 no connection or wrong usage.
"""

import importlib
import sys

import typer

from shmcache.protocol.platforms import HAS_SERVER

from .common.instance import add_choice
from .common.options import add_key_options
from .common.outcome import NO_CONNECTION, fail, one_line_errors
from .common.spellings import add_spellings
from .common.topics import ByTopic
from .data.redis_cli import refuse_before_command

_GROUPS: dict[str, tuple[str, ...]] = {
    "serving": ("serve", "stop"),
    "restart": ("restart",),
    "status": ("status",),
    "execute": ("exec",),
    "keys": ("get", "set", "del", "scan"),
    "channels": ("publish", "subscribe"),
    "stats.command": ("stats",),
    "top.command": ("top",),
    "history": ("history",),
    "page": ("page",),
    "log": ("log",),
    "replication": ("replicas", "replicate", "promote", "demote", "switchover", "verify"),
    "cluster.command": ("cluster",),
    "doctor.command": ("doctor",),
    "bench.command": ("bench",),
    "curve_keys": ("keys",),
    "snapshot.command": ("snapshot",),
    "aof": ("aof",),
    "moving.redis_command": ("import",),
}
"""Module -> the commands that it registers, so that `shmcache get` imports one of them only."""
_PORTABLE = ("execute", "keys", "channels", "stats.command", "curve_keys")
"""The modules that also work on macOS."""


def _needs_linux(context: typer.Context) -> None:
    """Needs Linux."""
    fail(f"`shmcache {context.info_name}` needs Linux: run it there, for example in a container", NO_CONNECTION)


def build(modules: tuple[str, ...] = tuple(_GROUPS)) -> typer.Typer:
    """App with the commands of the named modules."""
    app = typer.Typer(
        name="shmcache",
        cls=ByTopic,
        help="A Redis-like cache in POSIX shared memory.",
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )

    @app.callback(invoke_without_command=True)
    def root(
        context: typer.Context,
        version: bool = typer.Option(False, "--version", help="Print the version and exit."),
        url: str | None = typer.Option(None, "--url", "-u", help="Instance to use, like the --url option of a command.", show_default=False),
    ) -> None:
        context.obj = url
        if version:
            import shmcache

            print(shmcache.__version__)
            raise typer.Exit

    for module in modules:
        if HAS_SERVER or module in _PORTABLE:
            importlib.import_module(f".{module}", __package__).register(app)
            continue
        for command in _GROUPS[module]:
            settings = {"allow_extra_args": True, "ignore_unknown_options": True}
            app.command(command, context_settings=settings, add_help_option=False)(_needs_linux)
    add_key_options(app)
    add_choice(app)
    add_spellings(app)
    return app


def modules_for(arguments: list[str]) -> tuple[str, ...]:
    """The module of the command that is asked for; all of them for help, a typing error, or nothing."""
    if arguments:
        for module, commands in _GROUPS.items():
            if arguments[0] in commands:
                return (module,)
    return tuple(_GROUPS)


def run(arguments: list[str] | None = None) -> None:
    """Run the command line and end the process with its exit code; errors are one line on stderr."""
    words = sys.argv[1:] if arguments is None else arguments
    with one_line_errors():
        refuse_before_command(words, [command for commands in _GROUPS.values() for command in commands])
        app = build(modules_for(words))
        app(args=words, prog_name="shmcache")
