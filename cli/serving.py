"""`shmcache serve` and `shmcache stop`. The options of `serve` are made from shmcache.config: none is declared here."""

import contextlib
import inspect
from typing import Annotated, Any, Final

import typer
from typer.core import TyperCommand

from shmcache.errors import InstanceNotFound, ShmcacheError
from shmcache.option_values import format_size

from .common.connection import chosen
from .common.declarations import CONTEXT, declare, keyword
from .common.instance import Instance, local_name
from .common.options import finite

_USUAL: Final = ("name", "memory", "policy", "workers", "resp", "resp_password_file", "listen", "data_dir", "aof", "metrics", "page", "config")
"""The options that the help of `serve` shows first."""


def register(app: typer.Typer) -> None:
    app.command("serve", cls=_PlainHelp)(_serve_with_options())
    app.command("stop")(stop)


class _PlainHelp(TyperCommand):
    """Help with the options in groups."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        groups: dict[str, list[tuple[str, str]]] = {}
        options: list[Any] = list(self.get_params(ctx))
        usual = [option for name in _USUAL for option in options if option.name == name]
        for option in usual + [option for option in options if option not in usual]:
            flags = " / ".join([*sorted(option.opts), *option.secondary_opts]) + ("" if option.is_flag else f" {option.metavar}")
            group = "common options" if option in usual else getattr(option, "rich_help_panel", None) or "help"
            groups.setdefault(group, []).append((flags, option.help))
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        for group, rows in groups.items():
            with formatter.section(group.capitalize()):
                formatter.write_dl(rows, col_max=28)


def _parameter(option: Any) -> inspect.Parameter:
    kind: Any = {bool: bool | None, tuple: list[str] | None}.get(option.kind, str | None)
    flags = f"{option.flag}/--no-{option.flag[2:]}" if option.kind is bool else option.flag
    text = option.doc
    if option.choices:
        text += f" One of {', '.join(option.choices)}."
    unit = f" {option.unit}" if option.unit and option.unit != "bytes" else ""
    default = "none" if option.unit == "time" else f"{option.default_text}{unit}"
    text += f" Default: {default}." if option.default_text else ""
    metavar = {"time": "TIME", "bytes": "SIZE", "ms": "DURATION", "s": "DURATION"}.get(option.unit) or {int: "N", tuple: "LIST"}.get(option.kind, "VALUE")
    declared = typer.Option(flags, metavar=metavar, help=text, show_default=False, rich_help_panel=option.group)
    return keyword(option.name, Annotated[kind, declared])


def _serve_with_options() -> Any:
    from shmcache.config import OPTIONS

    def serve(*, context: typer.Context, config: str | None = None, **given: Any) -> None:
        """Run an instance in the foreground until SIGTERM or Ctrl-C. Options can also come from environment variables and a TOML file."""
        from shmcache.config import load
        from shmcache.server import run

        arguments = {name: value for name, value in given.items() if value not in (None, [])}
        if context.obj is not None:
            # `shmcache --url shm://NAME serve`
            arguments["name"] = local_name("serve", chosen([context.obj, *([arguments["name"]] if "name" in arguments else [])], None))
        arguments = {name: ",".join(value) if isinstance(value, list) else value for name, value in arguments.items()}
        raise typer.Exit(run(load(arguments, config)))

    file_option = Annotated[str | None, typer.Option("--config", metavar="FILE", help="TOML configuration file.", show_default=False)]
    return declare(serve, [CONTEXT, keyword("config", file_option), *map(_parameter, OPTIONS)])


def stop(
    name: Instance = "default",
    purge: Annotated[bool, typer.Option("--purge", help="Also remove the instance's data from /dev/shm.")] = False,
    timeout: Annotated[
        float | None,
        typer.Option("--timeout", help="Seconds to wait for the shutdown. Default: as long as it makes progress.", callback=finite, show_default=False),
    ] = None,
    no_save: Annotated[bool, typer.Option("--no-save", help="Omit the last snapshot of an instance with timed snapshots and no AOF.")] = False,
) -> None:
    """Shut down a local instance gracefully. Its data stays in /dev/shm for a warm restart, unless it is ephemeral or auto-started."""
    from shmcache.protocol.shm.directory import Trait, traits_of
    from shmcache.protocol.shm.presence import count_clients
    from shmcache.protocol.shm.progress import read_progress
    from shmcache.server import stop as stop_server
    from shmcache.server.supervisor import regions

    from .common.folder import keeper_call
    from .common.progress import showing

    if no_save:
        # The instance may have no keeper, or one that hangs.
        with contextlib.suppress(ShmcacheError):
            keeper_call(name, "no_save")
    was_running = True
    # An ephemeral or auto-started instance frees its memory as it stops.
    held_bytes = sum(item.allocated_bytes for item in regions.list_objects(name)) if purge else 0
    clients = count_clients(name) if Trait.BACKGROUND in traits_of(name) else 0
    try:
        with showing(lambda: read_progress(name)):
            stop_server(name, timeout)
    except InstanceNotFound:
        if not purge or not regions.list_objects(name):
            raise
        was_running = False
    words = [f"instance {name} stopped" if was_running else f"instance {name} was not running"]
    if purge:
        words.append(f"{format_size(max(held_bytes, regions.purge(name)))} freed")
    if clients:
        words.append(f"{clients} process(es) used it: their next call starts a new instance")
    print("; ".join(words))
