"""The wheel with the lowest versions of its dependencies, and on later Pythons."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from tests.support.programs import find_program, skip_for_lack
from tests.support.wheels import BUILD_S_MAX, LOCK, ROOT, Environment, run, run_readme_example

pytestmark = pytest.mark.release

SUITE_S_MAX = 3600
LATER_PYTHONS = ("3.15",)
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
# What the chosen tests do not use, and what would hold redis-py back.
LEFT_OUT = {"celery", "maturin", "moto", "mypy", "redis", "rq", "ruff", "selenium", "uv", "ziglang"}
LEFT_OUT |= {"fastapi", "httpx2", "mkdocs", "uvicorn"}
TEST_TOOLS = [
    text for text in PROJECT["optional-dependencies"]["test"] if Requirement(text).name not in LEFT_OUT
]
CLIENT_AND_CACHE = "tests/client", "tests/cache"
USERS_OF_REDIS_PY = "tests/cli/test_import_redis.py", "tests/resp/test_clients.py"
USERS_OF_DEPENDENCIES = (
    *(f"tests/cli/test_{name}.py" for name in ("commands", "instances", "progress", "top")),
    *(f"tests/persistence/test_{name}.py" for name in ("archive", "encryption", "fixtures")),
    *(f"tests/cache/test_{name}.py" for name in ("values", "views", "memoize")),
    "tests/client/test_codec.py",
    "tests/client/test_conformance.py",
    "tests/metrics/test_endpoint.py",
    "tests/metrics/test_histograms.py",
    "tests/resp/test_tls.py",
    "tests/security/test_curve.py",
    "tests/server/test_config.py",
    "tests/cli/test_import_redis.py",
)


def environment(folder, python):
    """The tests are copied without the package, so that they import the installed one."""
    for name in ("tests", "docs", "cli", "replication"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, folder)
    return Environment(folder, python)


def lowest_environment(folder, wheel, *tools):
    """Each dependency has exactly the version of its lower bound, from a wheel if there is one."""
    found = environment(folder, sys.executable)
    lowest = "--resolution", "lowest-direct", "--only-binary", ":all:", "--no-binary", "posix-ipc"
    found.pip("install", *lowest, "-r", ROOT / "pyproject.toml", "--extra", "redis")
    (folder / "pins.txt").write_text(found.pip("freeze"))
    found.pip("install", "--constraint", "pins.txt", wheel, *tools)
    installed = {row["name"]: row["version"] for row in json.loads(found.pip("list", "--format", "json"))}
    for requirement in map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"]["redis"]):
        (bound,) = (each.version for each in requirement.specifier if each.operator == ">=")
        assert Version(installed[requirement.name]) == Version(bound), requirement
    return found


def find_python(version):
    """A CPython of this version: on PATH, of pyenv, or installed under target/ by micromamba."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    own = ROOT / "target/pythons" / version
    # A shim of pyenv may not run, and the wheel does not fit a free-threaded build.
    check = "import sys; assert 't' not in sys.abiflags"
    for folder in (*map(Path, os.get_exec_path()), *pyenv.glob("versions/*/bin"), own / "bin"):
        path = folder / f"python{version}"
        if (
            path.exists()
            and not subprocess.run([path, "-c", check], capture_output=True, check=False).returncode
        ):
            return path
    if not (micromamba := find_program("micromamba")):
        skip_for_lack(f"Python {version}: install it, or micromamba")
    run(micromamba, "create", "-y", "-p", own, "-c", "conda-forge", f"python={version}", cwd=ROOT)
    return own / "bin/python"


@pytest.mark.timeout(2 * BUILD_S_MAX)
def test_smoke_with_the_lowest_versions(wheel, tmp_path):
    lowest_environment(tmp_path, wheel).run("-m", "tests.packaging.smoke")


@pytest.mark.timeout(2 * BUILD_S_MAX)
@pytest.mark.parametrize("version", LATER_PYTHONS)
def test_smoke_on_a_later_python(wheel, tmp_path, version):
    found = environment(tmp_path, find_python(version))
    found.pip("install", "--constraint", LOCK, f"{wheel}[redis]")
    run_readme_example(tmp_path)
    found.run("-m", "tests.packaging.in_process")
    found.run("-W", "error", "-m", "tests.packaging.smoke")


@pytest.mark.long("endurance: it repeats whole suites with other dependencies")
@pytest.mark.timeout(2 * SUITE_S_MAX)
def test_suites_with_the_lowest_versions(wheel, tmp_path):
    found = lowest_environment(tmp_path, wheel, *TEST_TOOLS, "moto[server]")
    # An old typer uses what the newest click deprecates.
    options = "-q", "-W", "ignore::DeprecationWarning"
    print(found.run("-m", "pytest", *options, *USERS_OF_DEPENDENCIES, timeout=SUITE_S_MAX))


@pytest.mark.long("endurance: it repeats whole suites on another Python")
@pytest.mark.timeout(2 * SUITE_S_MAX)
def test_client_and_cache_on_the_newest_python(wheel, tmp_path):
    found = environment(tmp_path, os.environ.get("SHMCACHE_TEST_PYTHON") or find_python(LATER_PYTHONS[-1]))
    found.pip("install", f"{wheel}[redis]", *TEST_TOOLS, "hiredis")
    # The copy has no git history to build a release from, and the wheel's engine is not optimised:
    # it takes minutes for some hundred megabytes.
    options = "-q", "-k", "not (earlier_release or larger_than_what_clients or fill_more_than_one_message)"
    print(found.run("-m", "pytest", *options, *CLIENT_AND_CACHE, *USERS_OF_REDIS_PY, timeout=SUITE_S_MAX))
