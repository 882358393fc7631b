"""LATENCY: commands that took `latency-monitor-threshold` milliseconds, which the workers note, and the times of all commands."""

import time
from typing import Any, Final

from ....errors import CommandFailed
from .. import asking
from ..arguments import word
from ..connection import Connection
from ..replies import Verbatim
from ..rows import answers

OPTION: Final = "latency-monitor-threshold"
_SAMPLES: Final = 160
_GRAPH_LINES: Final = 4
_MARKS: Final = "_.o#"
_OFF: Final = f"The latency monitor is off. CONFIG SET {OPTION} MILLISECONDS turns it on.\n"

Spikes = dict[str, tuple[int, list[tuple[int, int]]]]
"""Event -> the most milliseconds, and for each second (unix) in which there was one the most in it, oldest first."""


async def _spikes(gateway: Any) -> Spikes:
    """Of all shards."""
    found: dict[str, tuple[int, dict[int, int]]] = {}
    for shard in await asking.call_workers(gateway, "spikes"):
        for event, (most, samples) in shard.items():
            before, seconds = found.get(event, (0, {}))
            for second, ms in samples:
                seconds[second] = max(ms, seconds.get(second, 0))
            found[event] = max(most, before), seconds
    return {event: (most, sorted(seconds.items())[-_SAMPLES:]) for event, (most, seconds) in found.items()}


async def note_spike(gateway: Any, seconds: float) -> None:
    """A command that no worker has carried out took so long."""
    await asking.call_workers(gateway, "spike", ns=int(seconds * 1e9))


def _graph(event: str, most: int, samples: list[tuple[int, int]]) -> str:
    """As Redis draws it: a column for each sample, its age below."""
    values = [ms for _, ms in samples]
    low, high = min(values), max(values)
    steps = len(_MARKS) * _GRAPH_LINES - 1
    heights = [(ms - low) * steps // max(1, high - low) for ms in values]
    lines = [f"{event} - high {high} ms, low {low} ms (all time high {most} ms)", "-" * 80]
    for line in reversed(range(_GRAPH_LINES)):
        lines.append("".join(_mark(height - line * len(_MARKS)) for height in heights).rstrip())
    ages = [_age(int(time.time()) - second) for second, _ in samples]
    lines += ["", *("".join(age[at : at + 1] or " " for age in ages).rstrip() for at in range(max(map(len, ages))))]
    return "\n".join(lines) + "\n"


def _mark(height: int) -> str:
    """One cell of a column whose top is so far above the cell's bottom."""
    if height < 0:
        return " "
    return _MARKS[height] if height < len(_MARKS) else "|"


def _age(seconds: int) -> str:
    for unit, length in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= length:
            return f"{seconds // length}{unit}"
    return f"{max(0, seconds)}s"


def _doctor(threshold_ms: int, spikes: Spikes) -> str:
    if not threshold_ms:
        return _OFF
    if not spikes:
        return f"No command took {threshold_ms} ms or longer.\n"
    lines = [f"Commands that took {threshold_ms} ms or longer:"]
    for event, (most, samples) in spikes.items():
        mean = sum(ms for _, ms in samples) / len(samples)
        lines.append(f"{event}: in {len(samples)} second(s), {mean:.0f} ms on average, {most} ms at the most.")
    return "\n".join([*lines, "SLOWLOG GET lists these commands.", ""])


@answers("LATENCY DOCTOR", "LATENCY GRAPH", "LATENCY HISTOGRAM", "LATENCY HISTORY", "LATENCY LATEST", "LATENCY RESET")
async def latency(client: Connection, args: list[bytes]) -> Any:
    gateway = client.gateway
    event = args[2].decode("utf-8", "replace") if len(args) > 2 else ""
    match word(args[1]):
        case "LATEST":
            return [[name.encode(), samples[-1][0], samples[-1][1], most] for name, (most, samples) in (await _spikes(gateway)).items()]
        case "HISTORY":
            return [[second, ms] for second, ms in (await _spikes(gateway)).get(event, (0, []))[1]]
        case "GRAPH":
            found = (await _spikes(gateway)).get(event)
            if found is None:
                raise CommandFailed("ERR", f"No samples available for event '{event}'")
            return Verbatim(_graph(event, *found))
        case "RESET":
            found_events = await _spikes(gateway)
            chosen = [name for name in found_events if len(args) == 2 or name.encode() in args[2:]]
            await asking.call_workers(gateway, "spikes", forget=chosen)
            return len(chosen)
        case "DOCTOR":
            threshold_ms = (await asking.call_workers(gateway, "configure"))[0]["spike_ms"]
            return Verbatim(_doctor(threshold_ms, await _spikes(gateway)))
    # HISTOGRAM; of a command with subcommands: those of all of them.
    wanted = {word(name) for name in args[2:]}
    totals = await gateway.calls.times(gateway)
    return {
        name.lower().encode(): {b"calls": calls.calls, b"histogram_usec": calls.histogram()}
        for name, calls in totals.items()
        if not wanted or name in wanted or name.partition("|")[0] in wanted
    }
