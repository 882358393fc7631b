"""The unit file as systemd reads it, and the server's side of systemd's protocols. test_service.py runs the unit."""

import json
import re
import socket
import subprocess
from pathlib import Path

import pytest

from shmcache.limits import PROGRESS_TIMEOUT_S, READERS_STOP_S_MAX
from shmcache.server.supervisor.processes import KINDS
from tests.support.instance import instance_folder, wait_until
from tests.support.programs import program_or_skip

UNIT = Path(__file__).resolve().parents[2] / "packaging/shmcache@.service"


@pytest.mark.slow
def test_systemd_accepts_the_unit_and_rates_its_exposure_at_most_2():
    for words in (["verify"], ["security", "--offline=true", "--threshold=20"]):
        done = subprocess.run([program_or_skip("systemd-analyze"), *words, UNIT], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "shmcache" not in done.stderr


def test_systemd_waits_longer_than_the_slowest_stop():
    turns = {kind.stop_turn for kind in KINDS}
    slowest = READERS_STOP_S_MAX + sum(min(kind.stop_s_max for kind in KINDS if kind.stop_turn == turn) for turn in turns)
    assert int(re.findall(r"TimeoutStopSec=(\d+)", UNIT.read_text())[0]) > slowest


def test_systemd_waits_as_long_for_the_first_progress_as_for_later_progress():
    assert int(re.findall(r"TimeoutStartSec=(\d+)min", UNIT.read_text())[0]) * 60 == PROGRESS_TIMEOUT_S


def test_the_server_reports_readiness_and_priorities():
    with instance_folder() as instance, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{instance.name}")
        manager.settimeout(60)
        (instance.folder / "log").touch()
        log = (instance.folder / "log").stat()
        instance.environment = {"NOTIFY_SOCKET": f"@{instance.name}", "JOURNAL_STREAM": f"{log.st_dev}:{log.st_ino}"}
        instance.start()
        assert manager.recv(4096).decode() == f"READY=1\nSTATUS={instance.ready_line}"
        instance.wait_healed(0, instance.kill_worker(), 60)
        instance.stop()
        found = set(re.findall(r'(<\d>)\{.*?"level": "(\w+)"', instance.log()))
        assert found - {("<7>", "debug")} == {("<4>", "warning"), ("<6>", "info")}


def test_inherited_variables_do_no_harm():
    with instance_folder() as instance:
        instance.environment = {"NOTIFY_SOCKET": str(instance.folder / "gone"), "JOURNAL_STREAM": "1:1"}
        instance.start()
        wait_until(lambda: "cannot notify" in instance.log(), 60)
        assert instance.stop() == 0
        assert json.loads(instance.log().splitlines()[-1])["level"] == "info"
