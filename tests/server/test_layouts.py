"""Whether a rolling restart may go over to the package that is installed now."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import shmcache
from shmcache.errors import ConfigError, NoSpace
from shmcache.server.layouts import check_installed, layouts
from shmcache.server.supervisor.startup_data.conversion import check_room
from tests.support.instance import instance_folder

OF_THE_FIRST_RELEASE = {"data", "directory", "persistence", "replication"}
"""The supervisor of 0.1.0 compares these, whatever else the answer says."""


def install(answer: dict[str, int], folder: Path, patch: pytest.MonkeyPatch) -> None:
    """From now on the interpreter says that a package with this answer is installed."""
    python = folder / "python"
    python.write_text(f"#!/bin/sh\ntest \"$*\" = '-P -m shmcache.server.layouts' && echo '{json.dumps(answer)}' || true\n")
    python.chmod(0o755)
    patch.setattr(sys, "executable", str(python))


def test_the_answer_has_what_earlier_releases_compare() -> None:
    answer = subprocess.run([sys.executable, "-P", "-m", "shmcache.server.layouts"], capture_output=True, check=True).stdout
    assert json.loads(answer) == layouts()
    assert set(layouts()) == OF_THE_FIRST_RELEASE | {"entries", "log", "processes", "release"}
    check_installed()


def test_processes_of_another_kind_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As those with another layout of the memory."""
    for name in ("processes", "data"):
        own = layouts()
        install(own | {name: own[name] + 1}, tmp_path, monkeypatch)
        with pytest.raises(ConfigError, match=f"or release \\({name} {own[name]} -> {own[name] + 1}\\), which a rolling restart cannot"):
            check_installed()


def test_not_back_to_a_release_before_the_previous_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install({name: version for name, version in layouts().items() if name != "release"}, tmp_path, monkeypatch)
    with pytest.raises(ConfigError, match=r"release 4 -> older\)"):
        check_installed()


@pytest.mark.parametrize(("node", "needed_mb"), [(0, 16 + 9), (1, 16 + 72)])
def test_a_conversion_needs_room_for_the_subkeys_that_stay_single(node: int, needed_mb: int) -> None:
    headers = [{"node": node, "parts": 1 << 20, "used_bytes": 64 << 20}] * 2
    check_room(headers, 2 * needed_mb << 20)
    with pytest.raises(NoSpace, match="converting the large collections"):
        check_room(headers, (2 * needed_mb << 20) - 1)


def test_a_start_with_layout_1_converts_the_data_once() -> None:
    """A start without the option changes to layout 2 again, and moves nothing."""

    def restart(layout: int) -> tuple[int | None, int]:
        assert instance.stop() == 0
        with shmcache.connect(instance.start(layout=layout).url, timeout=60) as client:
            assert client.mget(list(values)) == list(values.values())
            client.set(f"new {layout}", "x")
            return client.memory_usage(f"new {layout}"), instance.log().count("data moved")

    values = {b"key:%d" % number: b"%d" % number for number in range(3000)}
    with instance_folder(ephemeral=False) as instance:
        with shmcache.connect(instance.start().url, timeout=60) as client:
            client.mset(values)
        assert [restart(1), restart(2)] == [(40, 1), (24, 1)]
