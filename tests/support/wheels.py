"""The abi3 wheel, and virtual environments that have it installed."""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import uuid
from functools import partial
from pathlib import Path

from tests.support.checkout import ROOT

LOCK = ROOT / "tests/requirements.txt"
BUILD_S_MAX = 900
UNOPTIMISED = {
    f"CARGO_PROFILE_RELEASE_{name}": value
    for name, value in {"OPT_LEVEL": "0", "LTO": "off", "CODEGEN_UNITS": "16", "DEBUG": "0"}.items()
} | {"MALLOC_CONF": "thp:always,metadata_thp:always,dirty_decay_ms:-1"}
"""Variables for the builds that tests make, which would otherwise take minutes. rustc gets huge pages."""


def run(*words, cwd, timeout=BUILD_S_MAX, **variables):
    """Returns the program's output; fails with it if the exit code is not 0."""
    cargo = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "bin"
    environment = os.environ | {"PATH": f"{os.environ['PATH']}{os.pathsep}{cargo}"} | variables
    done = subprocess.run(
        words, cwd=cwd, env=environment, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert done.returncode == 0, f"{words}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


def _build(out):
    """From the sdist, so that one build tests both. The sdist stays beside the wheel."""
    run(sys.executable, "-m", "maturin", "sdist", "--out", str(out), cwd=ROOT)
    (out / "source").mkdir(exist_ok=True)
    run("tar", "-xf", next(out.glob("*.tar.gz")), cwd=out / "source")
    (source,) = (out / "source").iterdir()
    run("bash", "packaging/wheels", "--out", str(out), cwd=source, PYTHON=sys.executable, **UNOPTIMISED)
    shutil.rmtree(source)
    return next(out.glob("*.whl"))


def shared_wheel(tmp_path_factory):
    """Built once per run, also with pytest-xdist, whose workers have their directories side by side."""
    base = tmp_path_factory.getbasetemp()
    out = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "wheel"
    with open(out.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return next(out.glob("*.whl"), None) or _build(out)


def run_readme_example(folder):
    """With only the environment `folder/env` on the path. A second process must see the values."""
    bare = partial(run, cwd=folder, PATH=str(folder / "env/bin"), PYTHONPATH="")
    name = f"t{uuid.uuid4().hex[:10]}"
    cache = f"shmcache.Cache('shm://{name}', start=True)"
    example = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[0]
    assert "shmcache.Cache()" in example
    (folder / "example.py").write_text(example.replace("shmcache.Cache()", cache))
    with tempfile.TemporaryDirectory(prefix="shmc-") as state:
        try:
            bare(
                "python",
                "example.py",
                SHMCACHE_RUNTIME_DIR=state,
                XDG_STATE_HOME=state,
                SHMCACHE_MEMORY="64MB",
            )
            assert (
                bare("python", "-c", f"import shmcache; print({cache}.get('user:7'))") == "{'name': 'Ann'}\n"
            )
        finally:
            bare("shmcache", "stop", name, "--purge")


class Environment:
    """A virtual environment in `folder`, made by uv."""

    def __init__(self, folder, python):
        self.folder, self.python = folder, folder / "env/bin/python"
        run(sys.executable, "-m", "uv", "venv", "--python", python, "env", cwd=folder)

    def pip(self, *words):
        command = sys.executable, "-m", "uv", "pip", *words, "--python", self.python
        # A new Python may have no wheel of a dependency yet, which can take minutes to optimise.
        return run(*command, cwd=self.folder, timeout=3 * BUILD_S_MAX, CFLAGS="-O0 -g0")

    def run(self, *words, timeout=BUILD_S_MAX):
        path = f"{self.python.parent}{os.pathsep}{os.environ['PATH']}"
        variables = {"PATH": path, "PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": ""}
        return run(self.python, *words, cwd=self.folder, timeout=timeout, **variables)
