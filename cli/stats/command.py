"""`shmcache stats`: read all shards twice, print figures and rates; again and again with --watch."""

import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from shmcache.option_values import format_size

from ..common.connection import ControlChannel, parse_target
from ..common.instance import UrlOrName
from ..common.options import Json, Timeout, finite
from ..common.pipe import end_with_reader
from ..common.sets import ThisNode, find_sets
from .clients import clients
from .hot import hot
from .memory import memory

_SAMPLE_S = 0.5
_PLAIN = "(plain)"
"""The name of `stats` without a subcommand. No instance can have it."""
_SUBCOMMANDS: dict[str, Callable[..., None]] = {
    "memory": memory,
    "clients": clients,
    "hot": hot,
}


def register(app: typer.Typer) -> None:
    group = typer.Typer(cls=_Stats, help=stats.__doc__)
    for name, function in _SUBCOMMANDS.items():
        group.command(name)(function)
    listed = (f"shmcache stats {name}: {str(each.__doc__).splitlines()[0]}" for name, each in _SUBCOMMANDS.items())
    group.command(_PLAIN, hidden=True, epilog="\n\n".join(listed))(stats)
    app.add_typer(group, name="stats")


class _Stats(TyperGroup):
    """A group whose first word is either a subcommand or an argument of the plain command."""

    def make_context(self, info_name: str | None, args: list[str], parent: Any = None, **extra: Any) -> Any:
        if args and args[0] in _SUBCOMMANDS:
            if not self._names_instance(args, parent):
                return super().make_context(info_name, args, parent, **extra)
            hint = f"for the subcommand, use `shmcache stats {args[0]} NAME`"
            print(f"shmcache: showing the instance {args[0]!r}; {hint}", file=sys.stderr)
        return self.commands[_PLAIN].make_context(info_name, args, parent, **extra)

    def _names_instance(self, args: list[str], parent: Any) -> bool:
        """Whether an instance runs under the name of the subcommand, and the other words fit the plain command."""
        from shmcache.protocol.shm.presence import is_running

        if parent.obj or {"-h", "--help"} & set(args) or not is_running(args[0]):
            return False
        lenient = {"ignore_unknown_options": True, "allow_extra_args": True}
        plain = self.commands[_PLAIN].make_context("stats", list(args), parent, **lenient)
        return not (plain.args or plain.params["instance_option"] or plain.params["instance_url"])


def stats(
    url: UrlOrName = None,
    timeout: Timeout = 5.0,
    as_json: Json = False,
    watch: Annotated[
        float | None, typer.Option("--watch", "-w", help="Refresh at this interval in seconds. A pipe or file gets one line per interval.", min=0.1, callback=finite)
    ] = None,
    this_node: ThisNode = False,
) -> None:
    """Show keys, memory, hits, evictions, rates and latencies, per shard, per replica set and in total."""
    from .reports import reports, with_sets

    end_with_reader()
    target = parse_target(url)
    sets = find_sets(target, timeout, this_node=this_node)
    with ControlChannel(timeout, target.url) as channel, sets or nullcontext():
        readings = reports(target, channel, _SAMPLE_S if watch is None else watch, timeout)
        if sets:
            readings = with_sets(readings, sets)
        if watch is None:
            found = next(readings)
            print(json.dumps(found)) if as_json else _print(found)
        elif as_json:
            for found in readings:
                print(json.dumps(found), flush=True)
        elif sys.stdout.isatty():
            _live(readings)
        else:
            for line in lines(readings):
                print(line, flush=True)


def _print(found: dict[str, Any]) -> None:
    from rich.console import Console

    from .table import view

    Console().print(view(found))


_COLUMNS = (("TIME", 8), ("OPS/S", 12), ("HITS %", 7), ("KEYS", 13), ("MEMORY", 9), ("EVICTED", 12), ("CLIENTS", 8))
_HEADING_EVERY = 20


def lines(readings: Iterable[dict[str, Any]]) -> Iterator[str]:
    """A line for each reading, for pipes and files, with a heading every so often."""
    for number, found in enumerate(readings):
        if number % _HEADING_EVERY == 0:
            yield " ".join(f"{title:>{width}}" for title, width in _COLUMNS)
        whole = found.get("cluster_total") or found["total"]
        hits = "-" if whole["hit_ratio"] is None else f"{whole['hit_ratio'] * 100:.2f}"
        texts = (
            time.strftime("%H:%M:%S"), f"{whole['ops_per_s']:,.0f}", hits, f"{whole['keys']:,}",
            format_size(whole["used_bytes"]), f"{whole['evicted']:,}", str(whole["clients"]),
        )  # fmt: skip
        yield " ".join(f"{text:>{width}}" for text, (_, width) in zip(texts, _COLUMNS, strict=True))


def _live(readings: Any) -> None:
    from rich.live import Live

    from .table import view

    with Live(view(next(readings)), auto_refresh=False) as live:
        for found in readings:
            live.update(view(found), refresh=True)
