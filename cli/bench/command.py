"""`shmcache bench`: the group of benchmarks."""

import typer


def register(app: typer.Typer) -> None:
    from .bulk.command import bulk
    from .bulk.following import following
    from .cache.command import cache
    from .calls.against import against
    from .calls.slowest import slowest
    from .cluster.control_plane import control_plane
    from .cluster.failover import failover
    from .cluster.moves import moves
    from .cluster.sets import sets
    from .commands.command import commands
    from .commands.resp import resp
    from .commands.scaling import scaling
    from .host.host_command import host
    from .host.observing import observing
    from .languages.command import languages
    from .persistence.flood import flood
    from .report import report
    from .suite import add_suite
    from .traces.eviction_command import eviction
    from .traces.replay_command import replay

    group = typer.Typer(help="Run benchmarks, most of them against a peer such as Redis.", no_args_is_help=True)
    group.command("against")(against)
    group.command("bulk")(bulk)
    group.command("cache")(cache)
    group.command("commands")(commands)
    group.command("control-plane")(control_plane)
    group.command("eviction")(eviction)
    group.command("failover")(failover)
    group.command("flood")(flood)
    group.command("host")(host)
    group.command("import")(following)
    group.command("languages")(languages)
    group.command("moves")(moves)
    group.command("observing")(observing)
    group.command("replay")(replay)
    group.command("report")(report)
    group.command("resp")(resp)
    group.command("scaling")(scaling)
    group.command("sets")(sets)
    group.command("slowest")(slowest)
    add_suite(group)
    app.add_typer(group, name="bench")
