"""`shmcache bench`: the group of benchmarks."""

import typer


def register(app: typer.Typer) -> None:
    from .against import against
    from .cache import cache
    from .commands import commands
    from .control_plane import control_plane
    from .eviction_command import eviction
    from .failover import failover
    from .host_command import host
    from .moves import moves
    from .observing import observing
    from .replay_command import replay
    from .report import report
    from .scaling import scaling
    from .sets import sets
    from .slowest import slowest
    from .suite import add_suite

    group = typer.Typer(help="Run benchmarks, most of them against a peer such as Redis.", no_args_is_help=True)
    group.command("against")(against)
    group.command("cache")(cache)
    group.command("commands")(commands)
    group.command("control-plane")(control_plane)
    group.command("eviction")(eviction)
    group.command("failover")(failover)
    group.command("host")(host)
    group.command("moves")(moves)
    group.command("observing")(observing)
    group.command("replay")(replay)
    group.command("report")(report)
    group.command("scaling")(scaling)
    group.command("sets")(sets)
    group.command("slowest")(slowest)
    add_suite(group)
    app.add_typer(group, name="bench")
