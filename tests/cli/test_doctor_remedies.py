"""Every finding of the doctor has something to paste, and the shell and shmcache understand it."""

import ast
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from shmcache.cli.doctor import checks as host
from shmcache.cli.doctor import command, facts
from shmcache.cli.doctor import instance_checks as own
from shmcache.cli.doctor.checks import MIB, Check
from shmcache.config import load
from tests.support import preloaded
from tests.support.instance import running_instance

RELAY = {"conflicts": [], "role_error": "", "paused": False}
KEEPER = {"data_dir": "/d", "last_snapshot": None, "aof": None, "snapshots": [1, 2], "snapshot_overdue": True, "last_error": ""}
PROCESS = own.Process("hub", 2, 100, 100, "1", True)
FINDINGS = [
    host.check_room(100 * MIB, 0, 200 * MIB, 0),
    host.check_defrag("[always]"),
    host.check_synchronised(16_000_000, True),
    *(host.check_space(total * MIB, 0) for total in (64, 65)),
    host.check_allowance(1, 2, MIB, 2 * MIB),
    host.check_remove_ipc("yes", 1000, False, "DOMAIN\\o'neil"),
    *(host.check_huge_pages(kernel, None) for kernel in (None, "[deny]", "[never]")),
    host.check_page_tables([(1000, 1000 * MIB)], 4096, host.check_huge_pages("[never]", None)),
    host.check_open_files(1024, 1024),
    *(host.check_clock("hpet", now, now + step, 0) for now, step in ((0, 0), (2e9, 1), (2e9, 0))),
    host.check_kernel("4.19"),
    *(host.check_layout("/shmcache.x.0.data", found, 1) for found in (None, 2)),
    host.check_stale("x", False, 0),
    host.check_aof("x", "full", "full"),
    host.check_workers("x", 3, 2),
    *(own.check_memory("x", own.Demand(900 * MIB, 0, 1, 1), limit * MIB, 0, "") for limit in (1, 500)),
    *(own.check_quota("x", workers, 0.5, 0, unit, 4) for workers in (1, 2) for unit in ("", "shmcache@x.service")),
    own.check_descriptors("x", [PROCESS]),
    own.check_swap("x", 1, ""),
    own.check_channels("x", [500 * MIB], 0),
    own.check_cross_shard("x", 64, 10**6, 10**6),
    own.check_releases("x", [PROCESS, PROCESS]),
    own.check_heartbeats("x", [99]),
    *(own.check_free_memory("x", [(reason, 0, 0)]) for reason in ("unlocked reader", "no barrier")),
    own.check_disk("x", KEEPER, 0, 1),
    *(own.check_file_system("x", "/it's", kind) for kind in ("tmpfs", "nfs", "overlay")),
    *(own.check_sync("x", "/d", "always", [ms]) for ms in (50, 5000)),
    own.check_snapshot("x", KEEPER),
    own.check_replication("x", RELAY | {"paused": True}),
    own.check_replication("x", RELAY | {"links": [], "replicas": [{"name": "r", "connected": False, "silent_ms": 9000}]}),
]


def test_no_finding_in_the_source_lacks_a_remedy():
    nodes = [node for path in Path(host.__file__).parent.glob("*.py") for node in ast.walk(ast.parse(path.read_text()))]
    made = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "Check"]
    findings = [call for call in made if ast.unparse(call.args[1]) != "'ok'"]
    assert len(findings) > 30
    assert not [ast.unparse(call) for call in findings if len(call.args) + len(call.keywords) < 5]


@pytest.mark.parametrize("check", FINDINGS, ids=lambda check: check.name)
def test_a_remedy_is_printed_and_well_formed(check: Check, monkeypatch, capsys):
    assert check.level != "ok" and check.advice
    remedies = [text for text in (check.command, check.serve_option, check.container_option) if text]
    assert remedies
    monkeypatch.setattr(facts, "all_checks", lambda *_: [check])
    monkeypatch.setenv("COLUMNS", "1000")
    try:
        command.doctor()
    except typer.Exit:
        assert check.level == "fail"
    assert [line.rpartition("     ")[2] for line in capsys.readouterr().out.splitlines()[2:-2]] == remedies
    subprocess.run(["sh", "-n"], input="\n".join(remedies), text=True, check=True)
    if check.serve_option:
        flag, value, *_ = *shlex.split(check.serve_option), "yes"
        load({flag[2:].replace("-", "_"): value, "data_dir": "/d"}, environ={})


@pytest.mark.parametrize("folder", ["/it's $(a) b*", "/größe", "/a\n1\x1b[2J'\\n\udcffé"], ids=ascii)
def test_the_shell_reads_a_folder_as_it_is_named(folder: str):
    text = own.check_disk("x", KEEPER | {"data_dir": folder}, 0, 1).command
    assert text.isprintable()
    assert subprocess.check_output(["bash", "-c", f'du() {{ printf %s "$2"; }}; {text}']) == os.fsencode(folder)


def test_more_space_is_more_than_there_is():
    assert host.check_space(16384 * MIB, 0).command == "mount -o remount,size=18560m /dev/shm"


@pytest.mark.slow
def test_the_remedy_for_a_stopped_instance_asks_and_removes_it_alone():
    with running_instance(ephemeral=False) as instance:
        instance.stop()
        words = shlex.split(host.check_stale(instance.name, False, 0).command)[1:]
        assert f"--name={instance.name}" in words
        done = preloaded.run([sys.executable, "-m", "shmcache.cli", *words, "--json"], input="y\n", capture_output=True, text=True, check=False)
        assert "Remove" in done.stderr
        assert json.loads(done.stdout)["removed"] == [instance.name]
