"""`shmcache cluster move-slots | rebalance | add-set | drain | cancel-moves`."""

import json
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from shmcache.errors import ShmcacheError
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from ..common.options import Json
from ..common.outcome import INTERRUPTED, exit_code_of, fail
from .options import with_access

if TYPE_CHECKING:
    from .access import Access
    from .move_runs import MoveRun

_Plan = Annotated[bool, typer.Option("--plan", help="Only check and print the moves.")]
_IgnoreMemory = Annotated[
    bool,
    typer.Option(
        "--ignore-memory",
        help="Try even if a target that does not evict seems too small. A move that does not fit fails.",
    ),
]


@with_access
def move_slots(
    access: "Access",
    ranges: Annotated[str, typer.Argument(metavar="RANGES", help="Hash slots, such as 0-99,200.")],
    to: Annotated[str, typer.Option("--to", metavar="SET", help="The replica set that gets them.")],
    plan: _Plan = False,
    ignore_memory: _IgnoreMemory = False,
    as_json: Json = False,
) -> None:
    """Move hash slots and their keys to another replica set, under load. Ctrl-C cancels unfinished moves."""
    from . import move_requests
    from .move_runs import MoveRun

    run = MoveRun(access, lambda survey: move_requests.move_slots(survey, ranges, to))
    _perform(run, plan, ignore_memory, as_json)


@with_access
def rebalance(
    access: "Access",
    weight: Annotated[
        list[str] | None,
        typer.Option("--weight", metavar="SET=N", help="A set's relative share. Default: 1. Repeatable."),
    ] = None,
    plan: _Plan = False,
    ignore_memory: _IgnoreMemory = False,
    as_json: Json = False,
) -> None:
    """Move as few slots as possible, so that each replica set has its share."""
    from . import move_requests
    from .move_runs import MoveRun
    from .status import outside_note

    run = MoveRun(access, lambda survey: move_requests.rebalance(survey, weight or ()))
    for name in filter(run.survey.is_outside, run.survey.sets()):
        print(f"shmcache: {shown(outside_note(name))}", file=sys.stderr)
    _perform(run, plan, ignore_memory, as_json)


@with_access
def add_set(
    access: "Access",
    name: Annotated[str, typer.Argument(metavar="SET", help="A replica set whose nodes are running.")],
    no_slots: Annotated[bool, typer.Option("--no-slots", help="Add the set, but move nothing.")] = False,
    plan: _Plan = False,
    ignore_memory: _IgnoreMemory = False,
    as_json: Json = False,
) -> None:
    """Add a replica set to the cluster, and move an equal share of the slots to it."""
    from . import move_requests
    from .move_runs import MoveRun

    run = MoveRun(access, lambda survey: move_requests.add_set(survey, name, has_slots=not no_slots))
    _perform(run, plan, ignore_memory, as_json)


@with_access
def drain(
    access: "Access",
    name: Annotated[str, typer.Argument(metavar="SET", help="The replica set to remove.")],
    plan: _Plan = False,
    ignore_memory: _IgnoreMemory = False,
    as_json: Json = False,
) -> None:
    """Move a replica set's slots to the others and remove it. Then stop and `forget` its nodes."""
    from . import move_requests
    from .move_runs import MoveRun

    run = MoveRun(access, lambda survey: move_requests.drain(survey, name))
    _perform(run, plan, ignore_memory, as_json, lambda: run.remove_set(name))
    if not plan and not as_json:
        nodes = ", ".join(node.name for node in run.survey.nodes().values() if node.set == name)
        advice = nodes and f": stop {nodes}, then run `shmcache cluster forget` for each"
        print(shown(f"set {name} is removed{advice}"))


@with_access
def cancel_moves(access: "Access", as_json: Json = False) -> None:
    """Cancel all slot moves that run or wait. Their slots stay where they are."""
    from . import move_runs

    count = len(move_runs.cancel_moves(access, None)[1])
    print(json.dumps({"cancelled": count}) if as_json else f"{count} slot move(s) cancelled")


ALL: Final = (add_set, drain, rebalance, move_slots, cancel_moves)


def _perform(
    run: "MoveRun",
    is_plan: bool,
    ignores_memory: bool,
    as_json: bool,
    then: Callable[[], None] = lambda: None,
) -> None:
    def end(reason: str, code: int) -> None:
        run.count_evictions()
        found = run.to_json(is_plan=False)
        if as_json:
            print(json.dumps(found))
        counts = [f"{run.moved_count()} of {run.slot_count()} slots have moved", *_evicted(found)]
        fail(f"{reason}. {'; '.join(counts)}", code)

    try:
        run.queue(is_plan=is_plan, checks_memory=not ignores_memory)
        for warning in run.warnings:
            print(f"shmcache: warning: {shown(warning)}", file=sys.stderr)
        try:
            if not is_plan:
                for name, size in run.evicted_bytes.items():
                    print(f"shmcache: {shown(_to_evict(name, size, 'will'))}", file=sys.stderr)
                run.wait()
                run.count_evictions()
                then()
        except ShmcacheError as error:
            end(str(error), exit_code_of(error))
    except KeyboardInterrupt:
        if is_plan:
            raise
        try:
            run.cancel()
        except ShmcacheError as error:
            end(
                f"interrupted, but moves may continue until `shmcache cluster cancel-moves`: {error}",
                INTERRUPTED,
            )
        end("interrupted: the unfinished moves are cancelled", INTERRUPTED)
    found = run.to_json(is_plan=is_plan)
    print(json.dumps(found) if as_json else _as_text(found, is_plan))


def _to_evict(name: str, size: int, verb: str) -> str:
    return f"set {name} {verb} evict about {format_size(size)} to make room"


def _evicted(found: dict[str, Any]) -> list[str]:
    return [
        f"set {name} evicted {one['keys']} keys" for name, one in found["evictions"].items() if one["keys"]
    ]


def _as_text(found: dict[str, Any], is_plan: bool) -> str:
    lines = []
    for move in found["moves"]:
        size = "" if move["estimated_bytes"] is None else f" (about {format_size(move['estimated_bytes'])})"
        verb = "would move" if is_plan else "moved"
        lines.append(f"{verb} {move['slots']} slots{size} from {move['source']} to {move['target']}")
    if is_plan:
        lines += [
            _to_evict(name, one["estimated_bytes"], "would") for name, one in found["evictions"].items()
        ]
    lines += _evicted(found)
    counts = ", ".join(f"{name} {count}" for name, count in found["slots"].items())
    lines = [*(lines or ["no slots need to move"]), f"slots{' afterwards' if is_plan else ''}: {counts}"]
    return "\n".join(map(shown, lines))
