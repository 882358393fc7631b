"""Redis' options that change while an instance runs: what their texts mean, which process has them, how they are shown. No I/O."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ..._engine import POLICIES
from ...errors import ConfigError
from ...limits import COMPACT_BYTES_MAX, RESP_SLOWLOG_ENTRIES_MAX
from ...option_values import parse_size
from ...protocol.numbers import integer

# --- texts -------------------------------------------------------------------------------------------
Check = Callable[[str], Any]
"""The value of a text. Raises ConfigError."""


def number(low: int, high: int) -> Callable[[str], int]:
    def check(text: str) -> int:
        if (found := integer(text)) is None or not low <= found <= high:
            raise ConfigError(f"argument must be between {low} and {high} inclusive")
        return found

    return check


def up_to(most: int) -> Callable[[str], int]:
    """Any number that Redis takes; more than the most is the most."""
    return lambda text: min(number(0, 2**63 - 1)(text), most)


def memory(text: str) -> int:
    """Bytes."""
    try:
        found = parse_size(text or "0")
    except ValueError:
        found = None
    if not isinstance(found, int) or found < 0 or "." in text or text != text.strip():
        raise ConfigError("argument must be a memory value")
    return min(found, 2**63 - 1)


def one_of(known: tuple[str, ...]) -> Callable[[str], str]:
    def check(text: str) -> str:
        if text.lower() not in known:
            raise ConfigError(f"argument(s) must be one of the following: {', '.join(known)}")
        return text.lower()

    return check


def yes_or_no(text: str) -> str:
    if text.lower() not in ("yes", "no"):
        raise ConfigError("argument must be 'yes' or 'no'")
    return text.lower()


# --- workers -----------------------------------------------------------------------------------------
_COMPACT: Final = {
    f"{kind}-max-{form}-{theirs}": f"{kind}_compact_{ours}"
    for kind in ("hash", "set", "zset")
    for form in ("listpack", "ziplist")
    for theirs, ours in (("entries", "entries"), ("value", "bytes"))
    if (kind, form) != ("set", "ziplist")
} | {"stream-node-max-entries": "stream_node_entries"}
"""Redis' names of the limits of compact collections, and ours."""
_MINUTE_MS: Final = 60_000
SLOWER_THAN, SLOWEST, SPIKE = "slowlog-log-slower-than", "slowlog-max-len", "latency-monitor-threshold"
OF_WORKERS: Final = {
    "maxmemory": "memory_bytes",
    "maxmemory-policy": "policy",
    "maxmemory-samples": "samples",
    "lfu-log-factor": "lfu_log_factor",
    "lfu-decay-time": "lfu_decay_ms",
    SLOWER_THAN: "slow_us",
    SLOWEST: "slow_entries",
    SPIKE: "spike_ms",
    **_COMPACT,
}
"""The same of all options that the workers have."""


def shown_by_workers(shards: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """As CONFIG GET shows them; `shards`: what each worker answers to `configure`."""
    first = shards[0]
    found = {name: str(first.get(option, 0)) for name, option in OF_WORKERS.items()}
    total = sum(shard["memory_bytes"] for shard in shards)
    return found | {"maxmemory": str(total), "lfu-decay-time": str(first["lfu_decay_ms"] // _MINUTE_MS)}


def for_workers(wanted: Mapping[str, Any], shards: int, start_bytes: int) -> list[dict[str, Any]]:
    """What to `configure` at each worker. `start_bytes`: the memory of all of them at the start, which 0 (no limit in Redis) stands for."""
    options = {OF_WORKERS[name]: value for name, value in wanted.items()}
    if "lfu_decay_ms" in options:
        options["lfu_decay_ms"] *= _MINUTE_MS
    if "memory_bytes" not in options:
        return [options] * shards
    # All of it, so that it is read as it was written. It comes first, because it may be refused.
    each, rest = divmod(options.pop("memory_bytes") or start_bytes, shards)
    return [{"memory_bytes": max(1, each + (shard < rest)), **options} for shard in range(shards)]


# --- keeper ------------------------------------------------------------------------------------------
APPEND, SYNC, POINTS = "appendonly", "appendfsync", "save"
"""The last: a snapshot when so many seconds have passed since the one before and there were so many writes, in pairs."""
REWRITE_PERCENTAGE, REWRITE_SIZE = "auto-aof-rewrite-percentage", "auto-aof-rewrite-min-size"
OF_KEEPER: Final = (APPEND, SYNC, POINTS, REWRITE_PERCENTAGE, REWRITE_SIZE)


def points_of(text: str) -> str:
    """Save points as they are shown. Raises ConfigError."""
    numbers = text.split()
    if len(numbers) % 2 or not all(part.isascii() and part.isdigit() and len(part) < 10 for part in numbers) or 0 in map(int, numbers[::2]):
        raise ConfigError("Invalid save parameters")
    return " ".join(numbers)


def shown_by_keeper(status: Mapping[str, Any], requested: Mapping[str, str]) -> dict[str, str]:
    """As CONFIG GET shows them. `status`: the keeper's, empty if there is none; `requested`: what CONFIG SET has noted for a later AOF."""
    aof, points = status.get("aof"), status.get("save_points", ())
    rewrite = {REWRITE_PERCENTAGE: str(status.get("rewrite_percentage", 100)), REWRITE_SIZE: str(status.get("rewrite_min_bytes", 64 << 20))}
    return {
        APPEND: "yes" if aof else "no",
        **rewrite,
        **({SYNC: aof["policy"]} if aof else requested),
        POINTS: " ".join(f"{seconds} {changes}" for seconds, changes in points),
    }


class KeeperChange(NamedTuple):
    """A control call. `settings`: for the process, and those that come after it."""

    settings: dict[str, Any]
    call: str
    arguments: dict[str, Any]


def for_keeper(before: Mapping[str, str], wanted: Mapping[str, str], requested: Mapping[str, str]) -> list[KeeperChange]:
    """What the keeper is to be told, in order, so that options that are shown as `before` become those `wanted`."""
    after = {**before, **wanted}
    changes = []
    if after[POINTS] != before[POINTS]:
        numbers = list(map(int, after[POINTS].split()))
        points = list(zip(numbers[::2], numbers[1::2], strict=True))
        changes.append(KeeperChange({"save_points": points}, "save_points", {"points": points}))
    changed = wanted if before[APPEND] == "yes" else {**requested, **wanted}
    names = {REWRITE_PERCENTAGE: "rewrite_percentage", REWRITE_SIZE: "rewrite_min_bytes"}
    if after[APPEND] == "yes" and (limits := {ours: int(changed[name]) for name, ours in names.items() if name in changed}):
        changes.append(KeeperChange(limits, "compaction", limits))
    is_same = (after[APPEND], after[SYNC]) == (before[APPEND], before[SYNC])
    if not is_same and not after[APPEND] == before[APPEND] == "no":
        policy = after[SYNC] if after[APPEND] == "yes" else "off"
        changes.append(KeeperChange({"aof": policy}, "aof", {"policy": policy}))
    return changes


# --- hub ---------------------------------------------------------------------------------------------
NOTIFY: Final = "notify-keyspace-events"
"""Which changes of keys the hub tells its subscribers."""
_CLASSES: Final = "g$lshzxetd"
"""What `A` stands for."""
_OWN: Final = "I"
"""Our own letter, which is no part of Redis' option."""


def letters_of(text: str) -> str:
    """The letters as the hub is told them. Raises ConfigError."""
    if set(text) - set(_CLASSES + "AKEmn"):
        raise ConfigError(f"Invalid event class character. Use 'A{_CLASSES}KEmn'.")
    # Redis does not show it beside `A`, which does not stand for it.
    letters = shown_by_hub(text)
    return letters + "n" * ("n" in text and "n" not in letters)


def shown_by_hub(letters: str) -> str:
    """As CONFIG GET shows them."""
    if "A" in letters or set(_CLASSES) <= set(letters):
        found = "A"
    else:
        found = "".join(letter for letter in _CLASSES + "n" if letter in letters)
    return found + "".join(letter for letter in "KEm" if letter in letters)


def for_hub(before: str, wanted: str) -> str:
    """The letters that the hub is to be told, which has those `before`."""
    return wanted + (_OWN if _OWN in before else "")


CHECKS: Final[dict[str, Check]] = {
    **dict.fromkeys(_COMPACT, up_to(COMPACT_BYTES_MAX)),
    "maxmemory": memory,
    "maxmemory-policy": one_of(POLICIES),
    "maxmemory-samples": number(1, 64),
    "lfu-log-factor": number(0, 1000),
    "lfu-decay-time": number(0, 2**31 - 1),
    SLOWER_THAN: number(-1, 2**63 - 1),
    SLOWEST: up_to(RESP_SLOWLOG_ENTRIES_MAX),
    SPIKE: number(0, 2**63 - 1),
    APPEND: yes_or_no,
    SYNC: one_of(("always", "everysec", "no")),
    POINTS: points_of,
    REWRITE_PERCENTAGE: number(0, 2**31 - 1),
    REWRITE_SIZE: memory,
    NOTIFY: letters_of,
}
"""Of all options here, by Redis' names in small letters."""
