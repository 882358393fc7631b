"""Earlier releases, built from the repository's history, for tests that run them beside this one."""

import fcntl
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, commit_or_skip
from tests.support.tiers import scaled
from tests.support.wheels import UNOPTIMISED, run

EARLY_RELEASES = ("fa4f0f5", "2663ed6")
"""They have region layout 1, and no clusters."""
TOO_OLD = (*EARLY_RELEASES, "d4b18a8b", "265e0536", "6a60c3d3", "e86580b9")
"""Their clients and data work with this release. Their servers are refused."""
LATEST = "c855080c"
RELEASES = (*TOO_OLD, LATEST)
_VERSIONS = dict.fromkeys(TOO_OLD, "0.2.0") | dict.fromkeys(EARLY_RELEASES, "0.1.0") | {LATEST: "0.3.0"}

_BUILDS = ROOT / "target" / "releases" / sys.implementation.cache_tag


def cases(*commits: str) -> list:
    """Parameters of a test that builds these releases. Only `--long` builds those before the latest."""
    mark = pytest.mark
    return [pytest.param(one, marks=mark.slow if one == LATEST else mark.older_release) for one in commits]


def release_python(commit: str) -> str:
    """A Python that imports this release, with the dependencies of the running one. Built once."""
    assert commit in scaled([LATEST], RELEASES), "mark this test `older_release`"
    commit_or_skip(commit)
    folder = _BUILDS / commit
    _BUILDS.mkdir(parents=True, exist_ok=True)
    with open(_BUILDS / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "done").exists():
            shutil.rmtree(folder, ignore_errors=True)
            _build(commit, folder / "source")
            venv.create(folder / "env", symlinks=True)
            (packages,) = (folder / "env").glob("lib/python*/site-packages")
            paths = [str(folder / "source"), *(path for path in sys.path if path.endswith("site-packages"))]
            (packages / "release.pth").write_text("\n".join(paths))
            _declare_version(packages, _VERSIONS[commit])
            (folder / "done").touch()
    return str(folder / "env/bin/python")


def _declare_version(packages: Path, version: str) -> None:
    """Otherwise the release would find this one's metadata, and report that version to its cluster."""
    (metadata := packages / f"shmcache-{version}.dist-info").mkdir()
    (metadata / "METADATA").write_text(f"Name: shmcache\nVersion: {version}\n")


def output(python: str, program: str, *words: str) -> str:
    """What the program prints under this Python."""
    return subprocess.run(
        [python, "-P", "-c", program, *words], check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def served_by(python: str) -> list[str]:
    """The `prefix` of a test instance that this Python runs."""
    return ["sh", "-c", 'shift; exec "$0" "$@"', python]


class Installation:
    """A package that is upgraded or downgraded under a running supervisor, as by pip."""

    def __init__(self, folder: Path, python: str) -> None:
        """`prefix` is for a test instance. Its supervisor runs under `python`, which is installed first."""
        self._program = folder / "python"
        self.install(python)
        main = f"import runpy, sys; sys.executable = {str(self._program)!r}; "
        main += "runpy.run_module('shmcache.server', run_name='__main__')"
        self.prefix = ["sh", "-c", f'shift 4; exec {python} -P -c "$0" "$@"', main]

    def install(self, python: str) -> None:
        self._program.write_text(f'#!/bin/sh\nexec {python} "$@"\n')
        self._program.chmod(0o755)


def _build(commit: str, source: Path) -> None:
    """Without optimisation, which would take minutes."""
    source.mkdir(parents=True)
    files = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True)
    # Fresh modification times, or cargo would take one release's build for the other's.
    subprocess.run(
        ["tar", "--extract", "--touch", "--exclude=tests"], cwd=source, input=files.stdout, check=True
    )
    variables = UNOPTIMISED | {"PYO3_PYTHON": sys.executable, "CARGO_TARGET_DIR": str(_BUILDS / "cargo")}
    run("cargo", "build", "--release", "--lib", "--locked", cwd=source / "shmcache/engine", **variables)
    engine = source / "shmcache" / f"_engine{sysconfig.get_config_var('EXT_SUFFIX')}"
    shutil.copy(_BUILDS / "cargo/release/lib_engine.so", engine)
