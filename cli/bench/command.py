"""`shmcache bench`: the group of benchmarks."""

import typer


def register(app: typer.Typer) -> None:
    from .against import against
    from .cache import cache
    from .commands import commands
    from .observing import observing
    from .replay_command import replay
    from .slowest import slowest
    from .suite import add_suite

    group = typer.Typer(help="Benchmarks, each against a named peer in the same run.", no_args_is_help=True)
    group.command("against")(against)
    group.command("cache")(cache)
    group.command("commands")(commands)
    group.command("observing")(observing)
    group.command("replay")(replay)
    group.command("slowest")(slowest)
    add_suite(group)
    app.add_typer(group, name="bench")
