"""Earlier releases, built from the repository's history, for tests that run them beside this one."""

import fcntl
import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
EARLY_RELEASES = ("fa4f0f5", "2663ed6")
"""They have region layout 1, and no clusters."""
RELEASES = (*EARLY_RELEASES, "d4b18a8b")
BUILD_S_MAX = 900

_BUILDS = ROOT / "target" / "releases" / sys.implementation.cache_tag


def release_python(commit: str) -> str:
    """A Python that imports this release, with the dependencies of the running one. Built once."""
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
            (folder / "done").touch()
    return str(folder / "env/bin/python")


def output(python: str, program: str, *words: str) -> str:
    """What the program prints under this Python."""
    return subprocess.run(
        [python, "-P", "-c", program, *words], check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def served_by(python: str) -> list[str]:
    """The `prefix` of a test instance that this Python runs."""
    return ["sh", "-c", 'shift; exec "$0" "$@"', python]


def _build(commit: str, source: Path) -> None:
    """Without optimisation, which would take minutes."""
    source.mkdir(parents=True)
    files = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    assert files.returncode == 0, f"release {commit} needs the full git history: {files.stderr.decode()}"
    # Fresh modification times, or cargo would take one release's build for the other's.
    subprocess.run(
        ["tar", "--extract", "--touch", "--exclude=tests"], cwd=source, input=files.stdout, check=True
    )
    cargo_bin = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "bin"
    profile = {"OPT_LEVEL": "0", "LTO": "off", "CODEGEN_UNITS": "16", "DEBUG": "0"}
    environment = os.environ | {f"CARGO_PROFILE_RELEASE_{name}": value for name, value in profile.items()}
    environment |= {
        "PATH": f"{os.environ['PATH']}{os.pathsep}{cargo_bin}",
        "PYO3_PYTHON": sys.executable,
        "CARGO_TARGET_DIR": str(_BUILDS / "cargo"),
    }
    command = ["cargo", "build", "--quiet", "--release", "--lib", "--locked"]
    subprocess.run(command, cwd=source / "shmcache/engine", env=environment, check=True, timeout=BUILD_S_MAX)
    engine = source / "shmcache" / f"_engine{sysconfig.get_config_var('EXT_SUFFIX')}"
    shutil.copy(_BUILDS / "cargo/release/lib_engine.so", engine)
