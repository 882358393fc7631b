"""What is installed is what is tested: the contents of wheel and sdist, and the wheel in an environment of its own."""

import ctypes
import os
import subprocess
import sys
import tarfile
import venv
import zipfile
from functools import partial
from importlib import metadata
from pathlib import Path

import pytest

from shmcache import _engine
from tests.support.checkout import commit_or_skip
from tests.support.programs import program_or_skip
from tests.support.stopped_sets import restart_cluster_in_wrong_order
from tests.support.wheels import BUILD_S_MAX, LOCK, ROOT, UNOPTIMISED, Environment, run, run_readme_example


def tracked(*folders: str) -> set[str]:
    """Python sources and stubs under the folders that belong to the package, as the wheel should name them."""
    names = set()
    for folder in folders:
        for path in [*(ROOT / folder).rglob("*.py"), *(ROOT / folder).rglob("*.pyi")]:
            name = path.relative_to(ROOT).as_posix()
            names.add(name if folder == "shmcache" else f"shmcache/{name}")
    return names


EXPECTED = tracked("shmcache", "cli", "replication") | {"shmcache/py.typed", "shmcache/LICENSE.luajit"}
EXPECTED |= {f"shmcache/server/metrics/page/static/{name}" for name in ("index.html", "page.css", "page.js")}
LIBRARY = {"include/shmcache.h", "include/shmcache_hiredis.h", "lib/pkgconfig/shmcache.pc", "php/shmcache.c", "go/go.mod", "go/shmcache.go"}
EXPECTED |= {f"shmcache/library/{name}" for name in LIBRARY}
EXPECTED |= {f"shmcache/cli/bench/languages/programs/client.{kind}" for kind in ("c", "php", "go")}
GENERATED = {"shmcache/LICENSE.crates", "shmcache/library/lib/pkgconfig/shmcache.pc"}
EXPECTED |= GENERATED
BINARIES = {"shmcache/_engine.abi3.so", "shmcache/library/lib/libshmcache.so"}


def contents(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return {name for name in archive.namelist() if not name.endswith("/")}


@pytest.mark.release
@pytest.mark.timeout(BUILD_S_MAX)
def test_wheel_holds_exactly_the_package(wheel: Path):
    """All Python sources, the stub and the engine, nothing else: no Rust, no tests, no generic top-level name."""
    names = {name for name in contents(wheel) if ".dist-info/" not in name and not name.endswith(".so")}
    assert names == EXPECTED
    assert {name for name in contents(wheel) if name.endswith(".so")} == BINARIES


@pytest.mark.release
@pytest.mark.timeout(BUILD_S_MAX)
def test_a_c_program_builds_against_the_archive(wheel: Path, tmp_path: Path):
    (tmp_path / wheel.name).symlink_to(wheel)
    path = run(sys.executable, ROOT / "packaging/archive", wheel.name, cwd=tmp_path).strip()
    with tarfile.open(tmp_path / path) as archive:
        licences = {"LICENSE.crates", *(path.name for path in ROOT.glob("LICEN[CS]E*"))}
        assert {name.partition("/")[2] for name in archive.getnames()} == LIBRARY | licences | {"lib/libshmcache.so"}
    run("tar", "-xf", path, cwd=tmp_path)
    found = {"cwd": tmp_path, "PKG_CONFIG_PATH": str(tmp_path / path.removesuffix(".tar.gz") / "lib/pkgconfig")}
    assert run(program_or_skip("pkg-config"), "--modversion", "shmcache", **found).strip() == wheel.name.split("-")[1]
    source = "#include <shmcache.h>\n#include <stdio.h>\nint main(void) { size_t n; return !fwrite(shmcache_greeting(&n), 16, 1, stdout); }"
    (tmp_path / "main.c").write_text(source)
    flags = run("pkg-config", "--cflags", "--libs", "shmcache", **found).split()
    run("cc", "-std=c99", "-Wall", "-Werror", "-pedantic", "main.c", *flags, cwd=tmp_path)
    assert run("./a.out", cwd=tmp_path).split() == ["*3", "$6", "CLIENT"]


@pytest.mark.timeout(BUILD_S_MAX)
@pytest.mark.parametrize("kind", [pytest.param("native", marks=pytest.mark.slow), pytest.param("portable", marks=pytest.mark.release)])
def test_wheel_works_without_rust(kind: str, request: pytest.FixtureRequest, tmp_path: Path):
    """In an empty environment with no compiler on the path: the README's example runs, and a cluster keeps its data."""
    if kind == "portable":
        wheel = request.getfixturevalue("wheel")
        assert "-cp314-abi3-manylinux_2_28_" in wheel.name
    else:
        # Cargo still has the build of scripts/setup.
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}{os.pathsep}{Path.home()}/.cargo/bin"
        run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", tmp_path, ".", cwd=ROOT, PATH=path)
        (wheel,) = tmp_path.glob("*.whl")
    binaries = "--only-binary=:all:", "--no-binary=posix-ipc"
    Environment(tmp_path, sys.executable).pip("install", *binaries, "--constraint", LOCK, wheel)
    bare = partial(run, cwd=tmp_path, PATH=str(tmp_path / "env/bin"), PYTHONPATH="")
    bare("python", "-c", "import shmcache.cli, shmcache.replication.tail, shmcache.cli.bench.traces.replay")
    bare("python", "-c", "import importlib.util as u; assert not u.find_spec('cli') and not u.find_spec('replication')")
    assert_has_library("env/bin/python", tmp_path)
    run_readme_example(tmp_path)
    restart_cluster_in_wrong_order(tmp_path / "env/bin/python")


@pytest.mark.release
@pytest.mark.timeout(BUILD_S_MAX)
def test_sdist_builds_the_same_wheel(wheel: Path):
    """The sdist holds the sources of package and engine, and what is built from it equals the package."""
    with tarfile.open(next(wheel.parent.glob("*.tar.gz"))) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert names >= EXPECTED - GENERATED
    assert {"pyproject.toml", "README.md", "shmcache/engine/Cargo.toml", "shmcache/engine/Cargo.lock", "shmcache/engine/shm/src/lib.rs"} <= names
    assert {"shmcache/engine/worker/build.rs", ".cargo/config.toml"} <= names
    assert not [name for name in names if "__pycache__" in name or "/target/" in name or name.endswith(".so")]
    assert {name for name in contents(wheel) if ".dist-info/" not in name} == EXPECTED | BINARIES


def assert_has_library(python, cwd):
    prefix = Path(run(python, "-m", "shmcache.library", cwd=cwd).strip())
    assert prefix.parents[1].name == "site-packages"
    assert ctypes.CDLL(str(prefix / "lib/libshmcache.so")).shmcache_greeting


def test_pip_installs_all_of_a_clone(tmp_path: Path):
    """scripts/setup has run `pip install .`. The package also works for a Python that starts in the clone."""
    names = {str(name) for name in metadata.files("shmcache") if name.parts[0] == "shmcache" and name.suffix not in (".pyc", ".so")}
    assert names == EXPECTED
    assert _engine.HAS_ASSERTIONS is (Path(sys.prefix).name == "checked")
    for directory in (tmp_path, ROOT):
        assert_has_library(sys.executable, directory)
    (tmp_path / "env").symlink_to(sys.prefix)
    run_readme_example(tmp_path)


def test_the_package_has_the_notice_of_each_linked_crate():
    notices = Path(_engine.__file__).with_name("LICENSE.crates").read_text()
    tree = run("cargo", "tree", "--locked", "--edges=normal", "--prefix=none", cwd=ROOT / "shmcache/engine")
    # The project's own crates and the macros have a remark after their version.
    crates = {line.replace(" v", "-") for line in tree.splitlines() if line.count(" ") == 1}
    assert len(crates) > 15 and not [crate for crate in crates if f"=== {crate}/" not in notices]
    assert "PyO3 Project and Contributors" in notices


@pytest.mark.long("two more builds: pip unpacks either source, and then installs the directory")
@pytest.mark.timeout(2 * BUILD_S_MAX)
@pytest.mark.parametrize("source", ["git", "sdist"])
def test_pip_installs_from_a_git_url_and_from_the_sdist(source: str, tmp_path: Path):
    commit_or_skip("HEAD")
    run(sys.executable, "-m", "maturin", "sdist", "--out", tmp_path, cwd=ROOT)
    venv.create(tmp_path / "env", with_pip=True)
    named = f"git+{ROOT.as_uri()}" if source == "git" else next(tmp_path.glob("*.tar.gz"))
    run("env/bin/pip", "install", "--no-compile", "--no-cache-dir", named, cwd=tmp_path, **UNOPTIMISED)
    assert_has_library("env/bin/python", tmp_path)
    run_readme_example(tmp_path)
    restart_cluster_in_wrong_order(tmp_path / "env/bin/python")


@pytest.mark.slow
def test_the_engine_is_small_and_keeps_its_function_names():
    """A build with assertions or debug information may be larger."""
    engine = Path(_engine.__file__).read_bytes()
    assert b"\0.symtab\0" in engine
    assert b"6worker5owner" in engine
    assert (len(engine) <= 17_000_000 and not _engine.HAS_ASSERTIONS) or os.environ.get("CI") != "true"


def test_sources_without_an_engine_say_what_to_do(tmp_path: Path):
    """A fresh checkout, and no installed package."""
    folder = tmp_path / "shmcache"
    (folder / "engine").mkdir(parents=True)
    for name in ("__init__.py", "_checkout.py", "_engine.py", "errors.py"):
        (folder / name).write_bytes((ROOT / "shmcache" / name).read_bytes())
    done = subprocess.run([sys.executable, "-S", "-c", "import shmcache._engine"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "scripts/setup" in done.stderr
