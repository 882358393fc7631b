"""Whether a rolling restart may go over to the package that is installed now."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from shmcache.errors import ConfigError, NoSpace
from shmcache.server.layouts import check_installed, layouts
from shmcache.server.supervisor.startup_data.conversion import check_room


def install(answer: dict[str, int], folder: Path, patch: pytest.MonkeyPatch) -> None:
    """From now on the interpreter says that a package with this answer is installed."""
    python = folder / "python"
    python.write_text(f"#!/bin/sh\ntest \"$*\" = '-P -m shmcache.server.layouts' && echo '{json.dumps(answer)}' || true\n")
    python.chmod(0o755)
    patch.setattr(sys, "executable", str(python))


def test_the_same_package_is_accepted() -> None:
    answer = subprocess.run([sys.executable, "-P", "-m", "shmcache.server.layouts"], capture_output=True, check=True).stdout
    assert json.loads(answer) == layouts()
    check_installed()


def test_processes_of_another_kind_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As those with another layout of the memory."""
    for name in ("processes", "data", "release"):
        own = layouts()
        install(own | {name: own[name] + 1}, tmp_path, monkeypatch)
        with pytest.raises(ConfigError, match=f"or release \\({name} {own[name]} -> {own[name] + 1}\\), which a rolling restart cannot"):
            check_installed()


@pytest.mark.parametrize(("node", "needed_mb"), [(0, 16 + 9), (1, 16 + 72)])
def test_a_conversion_needs_room_for_the_subkeys_that_stay_single(node: int, needed_mb: int) -> None:
    headers = [{"node": node, "parts": 1 << 20, "used_bytes": 64 << 20}] * 2
    check_room(headers, 2 * needed_mb << 20)
    with pytest.raises(NoSpace, match="converting the large collections"):
        check_room(headers, (2 * needed_mb << 20) - 1)
