"""`shmcache stats hot`: the keys that are used most."""

import contextlib
import json
import time
from typing import Annotated, Any

import typer

from shmcache.limits import HOT_KEYS_MAX, HOT_WINDOW_S_MAX, SAMPLES_POLL_S
from shmcache.protocol.shown import shown

from ..common import reply
from ..common.connection import check_running
from ..common.instance import Instance
from ..common.options import Json, Timeout
from ..common.sets import note_one_node

_NAME_CELLS = 120


def hot(
    name: Instance = "",
    seconds: Annotated[float, typer.Option("--seconds", "-s", help="Sampling time in seconds. Ctrl-C stops early.")] = 3.0,
    count: Annotated[int, typer.Option("--count", "-n", help="Number of keys to show.")] = 20,
    timeout: Timeout = 5.0,
    as_json: Json = False,
) -> None:
    """Find hot keys by sampling all reads and writes."""
    from shmcache.observation.functions import described_key, read_functions
    from shmcache.observation.hot_keys import HotKeys
    from shmcache.observation.samples import await_sampling

    for option, value, least, most in (("--seconds", seconds, 0.1, HOT_WINDOW_S_MAX), ("--count", count, 1, HOT_KEYS_MAX)):
        if not least <= value <= most:
            raise typer.BadParameter(f"{value} is not between {least} and {most}", param_hint=option)
    with contextlib.closing(HotKeys(name, seconds)) as keys:
        check_running(name)
        note_one_node(name)
        await_sampling(name, keys.poll, timeout)
        keys.clear()
        until = time.monotonic() + seconds
        with contextlib.suppress(KeyboardInterrupt):
            while time.monotonic() < until:
                time.sleep(SAMPLES_POLL_S)
                check_running(name)
                await_sampling(name, keys.poll, timeout)
        rows, rate = keys.top(count), keys.ops_per_s
    if as_json:
        print(json.dumps({"ops_per_s": rate, "keys": [reply.as_json(row) for row in rows]}))
    else:
        functions = read_functions(name)
        _print([row | {"name": described_key(row["name"], functions)} for row in rows], rate)


def _print(rows: list[dict[str, Any]], rate: float) -> None:
    from .table import print_table

    print(f"about {rate:,.0f} accesses per second" + ("" if rows else "; no hot keys"))
    table = [["SHARE", "OPS/S", "WRITES", "SHARD", "DB", "KEY"]]
    for row in rows:
        figures = f"{row['share'] * 100:.1f} %", f"{row['ops_per_s']:,.0f}", f"{row['write_share'] * 100:.0f} %"
        database = "-" if row["database"] is None else str(row["database"])
        table.append([*figures, str(row["shard"]), database, shown(row["name"], _NAME_CELLS) or '""'])
    if rows:
        print_table(table, ">>>>><", 5)
