"""The view of two readings, and its layout on a terminal. No process runs here."""

import random
from dataclasses import replace
from typing import Any

import pyte
import pytest
from prometheus_client.exposition import choose_encoder
from rich.cells import cell_len
from rich.console import Console

from shmcache.cli.stats import figures as sums
from shmcache.cli.stats import table
from shmcache.cli.top.screen import Screen
from shmcache.cli.top.terminal import Painter
from shmcache.observation.figures import Figures
from shmcache.observation.view import Reading, view
from shmcache.server.metrics.exposition import Exposition
from tests.support.traffic import HOSTILE

COUNTERS = ("commands", "local_hits", "local_misses", "hits", "misses", "evicted", "busy_ns")
OTHERS = (*sums.SUMMED, "cross_commands", "pool_bytes", "ceiling_bytes", "eviction_age_s", "replica", "epoch", "fenced_writes", "ops_per_s")


def shard(**changes: Any) -> dict[str, Any]:
    gauges = {"keys": 10, "used_bytes": 50, "memory_bytes": 100, "policy": "allkeys-lru", "latencies": {}, "fragmentation": 1.0, "hit_ratio": None}
    return dict.fromkeys((*COUNTERS, *OTHERS), 0) | gauges | changes


def reading(second: float, shards: list[dict[str, Any] | None], **changes: Any) -> Reading:
    up = {("worker", str(number)): found is not None for number, found in enumerate(shards)}
    answers = {number: found for number, found in enumerate(shards) if found}
    return Reading(Figures("main", 1_800_000_000 + second, second, up=up, shards=answers, **changes))


def replica(name: str, lag_ms: int, connected: bool = True) -> dict[str, Any]:
    return {"name": name, "lag_ms": lag_ms, "lag_records": lag_ms * 20, "connected": connected}


def test_rates_are_of_the_time_between_the_readings():
    before = reading(0, [shard(hits=1000, local_hits=1000), shard()])
    first = shard(hits=1060, local_hits=1060, misses=10, local_misses=10, commands=30, busy_ns=5e8, eviction_age_s=3)
    second = shard(commands=20, misses=10, evicted=8, eviction_age_s=41, busy_ns=1e9)
    found = view(before, reading(2, [first, second]))
    assert [(row["ops_per_s"], row["busy"]) for row in found["shards"]] == [(50, 0.25), (10, 0.5)]
    wanted = {"ops_per_s": 60, "hit_ratio": 0.75, "evicted_per_s": 4, "eviction_age_s": 41, "busy": 0.5, "keys": 20}
    assert wanted.items() <= found["total"].items()
    assert not found["warnings"]


def test_counters_that_start_again_give_unknown_rates_not_wrong_ones():
    old, new = shard(commands=100, local_hits=500, busy_ns=9), shard(commands=1, local_hits=900)
    total = view(reading(0, [old]), reading(1, [new]))["total"]
    assert (total["ops_per_s"], total["busy"], total["hit_ratio"]) == (None, None, None)


def test_warnings_come_gravest_first():
    relay = {"paused": False, "links": [{"upstream": "a", "state": "down", "lag_ms": None}], "replicas": [replica("b", 4200), replica("c", 0, False), replica("d", 9)]}
    shards = [shard(busy_ns=98e7), None, shard(policy="noeviction", used_bytes=99)]
    after = reading(1, shards, relay=relay, aof="full", keeper={"snapshot_overdue": True})
    after = replace(after, restarts={("hub", ""): after.figures.time - 5, ("router", ""): after.figures.time - 61})
    assert view(reading(0, [shard()] * 3), after)["warnings"] == [
        "worker 1 does not answer",
        "writes do not reach the disk (aof full)",
        "hub restarted 5 s ago",
        "upstream a is down",
        "replica b is 4.2 s behind",
        "replica c is silent",
        "a snapshot is overdue",
        "shard 2 is nearly full and its policy does not allow eviction",
        "shard 0 is busy 98 % of its time",
    ]


def crowded(second: int, chance: random.Random) -> dict[str, Any]:
    """More of everything than fits, and all of it changes. Shard 63 is down, shard 62 the busiest."""
    shards = [shard(**{name: chance.randrange(10**7) for name in COUNTERS}) for _ in range(62)]
    names = [chance.choice([HOSTILE, "日本語".encode() * 30, b"", b"k" * 5000, b"user:%d" % second]) for _ in range(20)]
    relay = {"paused": False, "links": [], "replicas": [replica(name.decode(errors="replace"), chance.randrange(2500)) for name in names]}
    after = replace(
        reading(second, [*shards, shard(busy_ns=1e9), None], relay=relay, aof="good"),
        hot_keys=[{"name": name, "share": chance.random(), "ops_per_s": chance.random() * 1e7} for name in names],
        slow_logs={7: [(at, chance.randrange(10**7), 0, 0, [b"GET", name]) for at, name in enumerate(names)]},
    )
    return view(reading(second - 1, [shard()] * 64), after)


@pytest.mark.parametrize("encoding", ["utf-8", "ascii", "latin-1"])
def test_every_size_is_kept(encoding: str):
    screen = Screen(1, encoding)
    screen.add(crowded(1, random.Random(1)))
    for columns, rows in [(80, 24), (200, 70), (40, 10), (5, 1)]:
        lines = [line.text for line in screen.lines(columns, rows)]
        assert len(lines) == rows
        assert all(cell_len(text) < columns and text.isprintable() for text in lines)
        assert "".join(lines).encode(encoding)


def test_small_screen_has_every_table_and_the_worst_shards():
    screen = Screen(1)
    screen.add(crowded(1, random.Random(2)))
    lines = [line.text for line in screen.lines(80, 24)]
    first, second, _ = (at for at, text in enumerate(lines) if text.startswith(("SHARD", "HOT KEYS", "REPLICATION")))
    *shards, more = lines[first + 1 : second - 1]
    assert [text.split()[0] for text in shards[:2]] == ["63", "62"]
    assert more == f"and {64 - len(shards)} more"


def test_80_columns_keep_names_of_functions_and_causes():
    row = dict.fromkeys(("hits", "loads", "waits", "mean_load_s", "saved_s"), 0) | {"name": "shop:app.price(*)", "tag": "9d4ba1bba892"}
    keys = [b"shop:app.get_user_%b.e7a08d6c4bc6(1042,)" % name for name in (b"profile", b"permissions")]
    commands = [b"GET", b"shop:tag:9d4ba1bba892"], [b"FILL", b"shop:app.views.basket.e7a08d6c4bc6(3,)", b"7", b"value"]
    disk = {"snapshot_overdue": True, "last_error": "a long address " * 20 + "Connection refused"}
    after = replace(
        reading(1, [shard(functions=[row])], keeper=disk),
        hot_keys=[{"name": key, "share": 0.1, "ops_per_s": 1} for key in keys],
        slow_logs={0: [(1, 1, 0, 0, words) for words in commands]},
    )
    screen = Screen(1)
    screen.add(view(reading(0, [shard()]), after))
    text = "\n".join(line.text for line in screen.lines(80, 24))
    for wanted in ("get_user_profile", "get_user_...ssions", "GET shop:app.price(*)", "FILL basket(3,)", "Connection refused"):
        assert wanted in text
    screen.press("?")
    assert not any(line.text.endswith("...") for line in screen.lines(80, 24))


def test_a_wide_screen_shows_each_shard_s_limit():
    borrower = shard(used_bytes=3 << 20, memory_bytes=4 << 20, ceiling_bytes=5 << 20, released_bytes=6 << 20, refaults=7)
    screen = Screen(1)
    screen.add(view(reading(0, [shard(refaults=0)]), reading(1, [borrower])))
    for columns, cells in ((80, "75.0 0 0"), (120, "75.0 0 4.0 MB 7 5.0 MB 6.0 MB 0")):
        row = next(line.text for line in screen.lines(columns, 24) if line.text.startswith("0    "))
        assert " ".join(row.split()[3:]).startswith(cells)


def test_changes_alone_give_the_same_screen_in_under_2_kb():
    screen, painter, terminal, chance = Screen(1), Painter(has_colour=True), pyte.Screen(80, 24), random.Random(3)
    for second in range(70):
        screen.add(crowded(second, chance))
        if second >= 55:
            lines = screen.lines(80, 24)
            codes = painter.codes(lines, 80)
            pyte.Stream(terminal).feed(codes)
            assert [text.rstrip() for text in terminal.display] == [line.text for line in lines]
            assert second == 55 or len(codes.encode()) < 2000
            assert painter.codes(lines, 80) == ""


def test_a_replica_does_not_seem_too_small_when_its_primary_evicts():
    screen = Screen(1)
    screen.add(view(reading(0, [shard()]), reading(1, [shard(replica=1, evicted=7, eviction_age_s=0.0)])))
    assert screen.lines(80, 24)[2].text == "evicted 7/s by the primary"


def test_stats_of_many_shards_cut_no_number(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    shards = [shard(shard=number, hits=1_234_567_890) for number in range(16)]
    Console().print(table.view({"shards": shards, "total": sums.total(shards)}))
    assert capsys.readouterr().out.count("1,234,567,890") == 16


def test_kept_text_of_a_scrape_follows_values_labels_and_format():
    exposition, other = Exposition(), "application/openmetrics-text;version=1.0.0"
    for name, value, accept in [("a", 1, ""), ("a", 2, ""), ("%s 0.0\n", 3, ""), ("%s 0.0\n", 4, other)]:
        text = exposition.text([(("link_gaps", "", {"upstream": name}), value)], *choose_encoder(accept)).decode()
        label = name.replace("\n", "\\n")
        assert text.endswith(f'\nshmcache_link_gaps_total{{upstream="{label}"}} {value}.0\n' + "# EOF\n" * bool(accept))
