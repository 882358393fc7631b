"""The previous release, built from the repository's history, for tests that run it beside this one."""

import fcntl
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, commit_or_skip
from tests.support.wheels import UNOPTIMISED, run

LATEST = "9a00b6cb"
_VERSION = "0.4.0"

_BUILDS = ROOT / "target" / "releases" / sys.implementation.cache_tag


def cases(*commits: str) -> list:
    """Parameters of a test that builds these releases."""
    return [pytest.param(one, marks=pytest.mark.slow) for one in commits]


def release_python(commit: str) -> str:
    """A Python that imports this release, with the dependencies of the running one. Built once."""
    assert commit == LATEST, "the data of older releases are in tests/fixtures"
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
            _declare_version(packages, _VERSION)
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
    """A package that is replaced under a running supervisor, as by pip."""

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
