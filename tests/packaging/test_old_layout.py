"""Clients, tools and servers of each earlier release, which know only layout 1, beside this release."""

import json
import random
import subprocess
from pathlib import Path

import pytest

import shmcache
from tests.engine.regions import regions
from tests.procedures import data
from tests.replication.pairs import primary, replica, wait_caught_up
from tests.support.instance import instance_folder, running_instance
from tests.support.releases import EARLY_RELEASES, output, served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.timeout(BUILD_S_MAX), pytest.mark.older_release]
early = pytest.mark.parametrize("old", EARLY_RELEASES, indirect=True)

READER = """
import select, sys
from shmcache import _engine
reader = _engine.Reader([(int(sys.argv[1]), int(sys.argv[2]))], bytes(2 * _engine.SLOT_COUNT))
keys = [b"k%04d." % n for n in range(int(sys.argv[3]))]
def is_right(key, value):
    return value and value == key * (len(value) // len(key))
def lookups():
    for key in keys[::7]:
        yield lambda: is_right(key, reader.get(key))
    yield lambda: reader.get(b"none") is None
    yield lambda: reader.command("RANDOMKEY") is not None
    yield lambda: set(keys) <= set(scanned())
def scanned():
    cursor = None
    while cursor != 0:
        cursor, found = reader.scan(0, cursor or 0, None, 1000, None)
        yield from found
while not select.select([sys.stdin], [], [], 0)[0]:
    answered = busy = 0
    for number, lookup in enumerate(lookups()):
        try:
            assert lookup(), number
            answered += 1
        except _engine.Busy:
            busy += 1
    print(answered, busy, flush=True)
"""
CLIENT = """
import sys, shmcache
with shmcache.connect(sys.argv[1], timeout=60) as c:
    values = {b"k%d" % n: b"%d" % n * (600 if n % 2 else 1) for n in range(40)}
    c.mset(values)
    assert [c.get(key) for key in values] == c.mget(list(values)) == list(values.values())
    assert set(c.scan_iter(count=7)) == set(c.keys()) == set(values)
    assert (c.exists(*values), c.strlen("k10"), c.ttl("k10"), c.get("none")) == (40, 2, -1, None)
    assert c.randomkey() in values
"""


@early
def test_an_old_client_reads_short_headers_through_the_worker(old: str):
    """Half of the strings are too large for a short header, so it can read those by itself."""
    with running_instance(workers=2) as instance:
        output(old, CLIENT, instance.url)


@pytest.mark.parametrize(
    ("repeats", "rounds"),
    [
        ((100, 110), 2),
        pytest.param((100, 110), 40, marks=pytest.mark.slow),
        pytest.param((1, 2, 100), 40, marks=pytest.mark.slow),
    ],
)
@early
def test_an_old_reader_is_right_or_gives_up_while_the_owner_rewrites(
    old: str, repeats: tuple[int, ...], rounds: int
):
    """The keys are always there. At 100 repeats no header is short, and only small buckets are new to it."""
    keys, chance = [b"k%04d." % number for number in range(1500)], random.Random(0)
    with regions() as made:
        owner = made.create(short_headers=False)
        for key in keys:
            owner.command("SET", key, key * 100)
        words = [old, "-P", "-c", READER, *map(str, (made.data, made.hints, len(keys)))]
        with subprocess.Popen(
            words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=(made.data, made.hints)
        ) as reader:

            def next_pass() -> tuple[int, int]:
                answered, busy = map(int, reader.stdout.readline().split())
                return answered, busy

            assert next_pass()[1] == 0
            owner.use_short_headers()
            for number in range(rounds):
                # Other keys come and go, so that buckets overflow, split and merge.
                for key in keys:
                    owner.command("SET", key, key * chance.choice(repeats))
                    for other in (b"a" + key, b"b" + key):
                        owner.command(*(("SET", other, key * 100) if number % 2 else ("DEL", other)))
                owner.tick()
                next_pass()
            while not (last := next_pass())[1]:
                pass
            assert last[0] > 0
            reader.communicate()
        assert reader.returncode == 0


def run_tools(python: str, tools: dict[str, list[object]]) -> dict[str, str | None]:
    """Each tool's output, or None if it failed. They run together, because some wait 10 s before that."""
    running = {
        name: subprocess.Popen(
            [python, "-P", "-m", "shmcache.cli", *map(str, words)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        for name, words in tools.items()
    }
    found = {}
    for name, process in running.items():
        printed, errors = process.communicate()
        assert process.returncode == 0 or errors, name
        found[name] = None if process.returncode else printed
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "value_bytes"), [(1, 10), pytest.param(2, 10, marks=pytest.mark.long), (2, 600)]
)
@early
def test_old_tools_give_a_whole_result_or_fail(old: str, tmp_path: Path, layout: int, value_bytes: int):
    """With large values, only small overflow buckets stop them."""
    keys = [f"key:{number}" for number in range(3000)]
    with primary(layout=layout) as one, replica(one) as two, shmcache.connect(one.url, timeout=60) as client:
        client.mset(dict.fromkeys(keys, bytes(value_bytes)))
        wait_caught_up(two)
        tools: dict[str, list[object]] = {
            "scan": ["scan", "--url", one.url, "--timeout", 60],
            "export": ["snapshot", "export", tmp_path / "export", one.name, "--json"],
            "verify": ["verify", one.name, "--against", two.tcp, "--json"],
        }
        if "fa4f0f5" not in old:
            tools["memory"] = ["stats", "memory", one.name, "--all", "--json"]
            tools["hot"] = ["stats", "hot", one.name, "--seconds", 1, "--timeout", 10, "--json"]
        found = run_tools(old, tools)
    assert sorted(found.pop("scan").split()) == sorted(keys)
    if layout == 2:
        assert set(found.values()) == {None}, found
    else:
        assert None not in found.values(), found
        assert json.loads(found["export"])["keys"] == len(keys)
        assert json.loads(found["verify"])["slots_differing"] == 0


@pytest.mark.slow
@early
def test_the_old_server_refuses_the_regions_even_with_layout_1(old: str):
    with instance_folder(workers=2, ephemeral=False, layout=1) as instance:
        expected = data.fill(instance.start())
        assert instance.stop() == 0
        del instance.options["layout"]
        instance.prefix = served_by(old)
        with pytest.raises(AssertionError, match="layout version 3"):
            instance.start()
        instance.prefix = []
        assert data.state(instance.start()) == expected
