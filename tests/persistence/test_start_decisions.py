"""The rules of a start, on all combinations of facts and options, without a process, region or file."""

import ast
import itertools
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from shmcache.errors import ConfigError, DamagedFile, LayoutMismatch, WrongKey
from shmcache.persistence.lifecycle import markers
from shmcache.persistence.lifecycle.facts import Disk, Facts, Memory, Saved
from shmcache.persistence.lifecycle.start import (
    Fetch,
    Options,
    ReadFiles,
    Refusal,
    Start,
    Step,
    decide,
)
from shmcache.persistence.recovery import Restore
from shmcache.protocol.shm.replication import Identity
from tests.test_tidy import ROOT, SOURCES

LIFECYCLE = ROOT / "shmcache/persistence/lifecycle"
WARM = Memory(exists=True, shards=frozenset({0, 1}), shard_counts=(2, 2), has_keys=True, tokens=("own",))
OWN = Disk(has_files=True, token="own")
AOF = Saved(Restore(Path("data"), None, (1,)), epoch=3)
PLAIN = Options(workers=2, now_ms=9, data_dir="data")
MISMATCH = LayoutMismatch("another layout: start with --cold")
SYNCING = Identity("id", 1, configured="primary", syncing=True)


def variants(base, **changes):
    """With none, one or two of the changes."""
    chosen = (each for count in range(3) for each in itertools.combinations(changes.items(), count))
    return [replace(base, **dict(each)) for each in chosen]


def settle(options, memory, disk, saved):
    """Answers the requests for more facts, as the supervisor does."""
    facts = Facts(memory, disk)
    if (result := decide(options, facts)) == Fetch():
        facts = replace(facts, is_fetched=bool(options.restore_url) and not disk.has_files)
        assert isinstance(decide(options, facts), ReadFiles)
        return decide(options, replace(facts, saved=AOF if facts.is_fetched else saved))
    return result


@pytest.fixture(scope="module")
def outcomes():
    memories = [Memory(), Memory(exists=True, shard_error=MISMATCH)]
    memories += variants(WARM, shards=frozenset({0}), has_keys=False, tokens=(), files_at_stop=1)
    memories += variants(WARM, fits=False, identity=SYNCING, replication_error=MISMATCH)
    memories += [replace(WARM, is_half_loaded=True), replace(WARM, persistence_error=MISMATCH)]
    disks = [(Disk(), Saved()), (Disk(key_error=WrongKey("specify --data-key-file")), AOF)]
    disks += [(disk, AOF) for disk in variants(OWN, token="other", is_restored=True)]
    disks += [
        (OWN, Saved(error=error)) for error in (ConfigError("use --until"), DamagedFile("file", 0, "bad"))
    ]
    options = variants(PLAIN, data_dir="", is_cold=True, until_ms=5, restore_url="url", replica_of="primary")
    options += [replace(PLAIN, in_cluster=True, has_new_slots=True)]
    return [
        (given, memory, disk, settle(given, memory, disk, saved))
        for given, memory in itertools.product(options, memories)
        for disk, saved in (disks if given.data_dir else disks[:1])
    ]


@pytest.fixture
def starts(outcomes):
    return [each for each in outcomes if isinstance(each[-1], Start)]


def test_only_cold_discards_keys_that_nothing_replaces(starts):
    for options, memory, _, start in starts:
        assert not (start.warm and (options.is_cold or Step.REMOVE_REGIONS in start.steps))
        if (memory.has_keys or memory.shard_error) and not start.warm and not options.is_cold:
            assert start.restore and start.warnings


def test_memory_replaces_only_its_own_or_saved_files(starts):
    for _, memory, disk, start in starts:
        if start.warm and disk.has_files:
            is_own = disk.token in memory.tokens and not memory.files_at_stop
            assert is_own != (Step.SAVE_FILES in start.steps)
            assert not disk.is_restored and (memory.has_keys or memory.tokens)


def test_incomplete_data_are_not_served(starts):
    for options, memory, _, start in starts:
        if start.warm:
            assert not memory.is_half_loaded
            assert memory.identity != SYNCING or options.replica_of or options.in_cluster
            assert len(memory.shards) == 2 or (not options.data_dir and Step.NEW_HISTORY in start.steps)


def test_checks_come_first_and_the_token_last(starts):
    checks = {Step.CHECK_NODE, Step.CHECK_SLOTS, Step.CHECK_FILES, Step.READ_LIBRARIES, Step.SAVE_FILES}
    for options, _, _, start in starts:
        assert checks.isdisjoint(itertools.dropwhile(checks.__contains__, start.steps))
        assert (start.steps[-1] is Step.JOIN_DIRECTORY) == bool(options.data_dir)


def test_a_refusal_names_an_option_or_the_corrupt_file(outcomes):
    for *_, result in outcomes:
        if isinstance(result, Refusal) and not isinstance(result.error, DamagedFile):
            assert " --" in str(result.error)


@pytest.mark.parametrize(
    ("options", "memory", "disk", "expected"),
    [
        ({}, WARM, OWN, (False, "warm with 1 keys")),
        ({}, Memory(), Disk(), (False, "empty")),
        ({"is_cold": True}, WARM, OWN, (False, "1 keys read")),
        ({"until_ms": 5}, Memory(), OWN, (True, "1 keys read")),
        ({}, WARM, replace(OWN, is_restored=True), (True, "1 keys read")),
        ({"restore_url": "url"}, Memory(), OWN, (False, "1 keys read")),
        ({"restore_url": "url"}, Memory(), Disk(), (False, "1 keys read")),
    ],
)
def test_the_source_and_whether_it_goes_back(options, memory, disk, expected):
    start = settle(replace(PLAIN, **options), memory, disk, AOF if disk.has_files else Saved())
    assert (bool(start.rewound_ms), start.text(1).partition(" from")[0]) == expected


@pytest.mark.parametrize(
    ("ended_ms", "segments", "has_gap"), [(1, (1,), True), (1, (1, 2), False), (1, (), True), (8, (), False)]
)
def test_a_segment_that_is_newer_than_the_loaded_data_is_a_gap(ended_ms, segments, has_gap):
    last = SimpleNamespace(meta=SimpleNamespace(number=2, created_ms=5), last_stamp=0)
    snapshot = SimpleNamespace(began_ms=1, ended_ms=ended_ms, shards=[last])
    saved = Saved(Restore(Path("data"), snapshot, segments), last)
    assert settle(PLAIN, Memory(), OWN, saved).has_gap == has_gap


def test_the_decisions_import_nothing_for_io():
    nodes = list(ast.walk(ast.parse((LIFECYCLE / "start.py").read_text())))
    assert not [node for node in nodes if isinstance(node, ast.Import)]
    imports = [node for node in nodes if isinstance(node, ast.ImportFrom)]
    assert {node.module for node in imports if not node.level} <= {"dataclasses", "enum", "typing"}
    functions = {one.name for node in imports if node.level for one in node.names if one.name.islower()}
    assert functions <= {"followed_from", "stamp_before", "time_text"}


def test_only_one_module_builds_the_paths_of_marker_files():
    names = {name: value for name, value in vars(markers).items() if name.endswith("FILE")}
    literal = f'"(?:{"|".join(names.values())})"'
    constant = "|".join([*names.keys() - {"FILE"}, "ORIGIN_FILE", r"markers\.\w*FILE"])
    use = re.compile(rf"(?: / |Path\([\w.]+, )(?:{literal}|{constant})|FILE: Final = {literal}")
    # Clients read the token too, and may not import this package.
    assert {path.name for path in SOURCES if use.search(path.read_text())} == {"markers.py", "tokens.py"}
