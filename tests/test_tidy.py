"""Style that a machine can check: lint, docstrings, unfinished marks, and the direction of imports."""

import ast
import functools
import graphlib
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path

import pytest

import shmcache
from tests.support.checkout import project_files

ROOT = Path(__file__).resolve().parents[1]
SERVER = ROOT / "shmcache/server"
PACKAGES = {"shmcache": ROOT / "shmcache", "shmcache.cli": ROOT / "cli", "shmcache.replication": ROOT / "replication"}
SOURCES = sorted(path for folder in PACKAGES.values() for path in folder.rglob("*.py"))
TESTS = sorted((ROOT / "tests").rglob("*.py"))
RUST = sorted((ROOT / "shmcache/engine").glob("*/src/**/*.rs"))
UNFINISHED = ("TO" + "DO", "FIX" + "ME", "XX" + "X")

LAYERS = (
    {"errors", "limits", "_checkout", "_engine"},
    {"protocol"},
    {"config", "client", "replication", "persistence", "observation", "cluster"},
    {"server"},
    {"cache"},
    {"aio", "Cache", "cached", "django", "dogpile", "cachelib", "flask", "ratelimit", "redis", "library", "testing"},
    {"pytest_plugin"},
    {"cli", "__main__"},
)
"""A module imports from its own part of the package and from lower layers."""
CONFIG = {"option_values"}
"""It belongs to `config`, but lies beside it: processes that only parse a size must not build all option models."""
PROCESSES = {"supervisor", "worker", "router", "relay", "keeper", "hub", "metrics", "gateway", "agent"}
ENTRIES = {"__init__", "__main__", "spawned", "successor", "prefork", "layouts"}
"""Modules beside the folders of the server: users and supervisors start it by them."""
EXCEPTIONS = {
    ("supervisor/resp_address.py", "gateway"): "it checks certificates and users before a gateway starts, with the gateway's own code",
}
CRATES = {
    "shm": set(),
    "protocol": {"shm"},
    "reads": {"shm", "protocol"},
    "permits": {"shm", "protocol", "reads"},
    "library": {"permits"},
    "net": {"shm", "protocol", "reads", "permits"},
    "worker": {"shm", "protocol", "reads", "luajit-src"},
    "python": {"shm", "protocol", "reads", "permits", "net", "worker", "library", "pyo3"},
}
"""What each crate of the engine may depend on, of the others, Lua and PyO3."""


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def test_files_are_finished():
    """No file has a mark that says it is not done."""
    texts = {name(path): path.read_text().replace("{" + "XX" + "X}", "") for path in SOURCES + TESTS + RUST}
    assert not [(file, mark) for file, text in texts.items() for mark in UNFINISHED if mark in text]


def test_nothing_advises_installing_this_project_by_name():
    """It is not on PyPI, so its name could fetch a stranger's package. Name a path, or the missing package itself."""
    installer = r"\b(?:(?:pip[3x]?|uv|uv tool|poetry|pdm|pipenv) (?:install|add)|uvx|pipx run) (?:[^\s`;&#]+ )*?"
    advice = re.compile(rf"""{installer}['"]?shmcache(?![\w/-]|\.\w)|shmcache\[[\w,]+\]""")
    files = [file for file in project_files() if not file.startswith("tests/") and (ROOT / file).is_file()]
    assert not [(file, found) for file in files for found in advice.findall((ROOT / file).read_text(errors="replace"))]


@pytest.mark.slow
def test_ruff_finds_nothing():
    """With the rules of pyproject.toml, tests and scripts included."""
    found = subprocess.run([sys.executable, "-m", "ruff", "check", "--no-cache", "--output-format", "concise", "."], cwd=ROOT, capture_output=True, text=True, check=False)
    assert found.returncode == 0, found.stdout + found.stderr


def tree(path: Path) -> ast.Module:
    """Not cached: each later garbage collection of this process would traverse all nodes."""
    return ast.parse(path.read_text())


@pytest.mark.slow
def test_modules_say_what_they_are():
    """Each module begins with a docstring."""
    assert not [name(path) for path in SOURCES if not ast.get_docstring(tree(path))]


def module_parts(path: Path) -> list[str]:
    """Dotted name of a module, without the leading `shmcache`."""
    parts = list(path.relative_to(ROOT).with_suffix("").parts)
    if parts[0] == "shmcache":
        parts = parts[1:]
    return parts


@functools.cache
def imported(path: Path) -> set[tuple[str, ...]]:
    """Modules (or what is in them) of our own package that a module imports, also inside functions, without the leading `shmcache`."""
    package = module_parts(path)[:-1]
    found: set[tuple[str, ...]] = set()
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.Import):
            found |= {tuple(alias.name.split(".")[1:]) for alias in node.names if alias.name.startswith("shmcache.")}
        elif isinstance(node, ast.ImportFrom):
            module = (node.module or "").split(".") if node.module else []
            if node.level:
                module = package[: len(package) - node.level + 1] + module
            elif module[:1] == ["shmcache"]:
                module = module[1:]
            else:
                continue
            found |= {(*module, alias.name) for alias in node.names}
    return found


def part_of(module: str) -> str:
    """The part of the package that a module or a public name directly in `shmcache` belongs to."""
    if module in CONFIG:
        return "config"
    if module in set().union(*LAYERS):
        return module
    return "client" if module in shmcache.__all__ else module


def layer(part: str) -> int:
    """Fails for a part that LAYERS does not name."""
    return next(number for number, parts in enumerate(LAYERS) if part in parts)


@pytest.mark.slow
def test_imports_go_one_way():
    """Of the server only the gateway, and the router as its primary's client, use the client."""
    for path in set(SOURCES) - {ROOT / "shmcache/__init__.py"}:
        own = part_of(module_parts(path)[0])
        used = {part_of(module[0]) for module in imported(path)} - {own}
        assert not [part for part in used if layer(part) > layer(own)], f"{name(path)}: from above"
        assert own in ("server", "cli") or not [part for part in used if layer(part) == 2 == layer(own)], f"{name(path)}: from beside"
        assert own != "cache" or not used & {"server", "config", "replication", "persistence"}, name(path)
        assert own != "server" or "client" not in used or {"gateway", "router"} & {*path.parts}, name(path)


CLIENT_LAYERS = ("routing", "transport", "requests", "pubsub", "commands", "")
"""The folders of `client`, lowest first. The last stands for the modules directly in it."""


def client_imports() -> dict[tuple[str, ...], set[tuple[str, ...]]]:
    """For each module of the client, those that it imports: also in functions, or only for type checking."""
    paths = {tuple(module_parts(path)): path for path in (ROOT / "shmcache/client").rglob("*.py")}
    return {
        module: {one for found in imported(path) for one in (found, found[:-1], (*found[:-1], "__init__")) if one in paths}
        for module, path in paths.items()
    }


def test_the_layers_of_the_client_import_downwards():
    def height(module: tuple[str, ...]) -> int:
        return CLIENT_LAYERS.index(module[1] if len(module) > 2 else "")

    assert not [(module, other) for module, used in client_imports().items() for other in used if height(other) > height(module)]


def test_the_client_has_no_import_cycle():
    """`CycleError` names the modules of one."""
    graph = client_imports()
    assert ("client", "pinned") in graph["client", "core"], "an import inside a function counts"
    graphlib.TopologicalSorter(graph).prepare()


def test_no_process_imports_another():
    """What two processes of the server need is in `common`, or below the server."""
    for path in SERVER.rglob("*.py"):
        own = module_parts(path)[1]
        used = {module[1] for module in imported(path) if module[0] == "server"} - {own, "common"}
        if own in ENTRIES:
            continue
        assert own in PROCESSES | {"common"}, f"{name(path)}: a new folder: whose is it?"
        allowed = {other for file, other in EXCEPTIONS if file == path.relative_to(SERVER).as_posix()}
        if own == "supervisor":
            allowed.add("layouts")
        assert not used - allowed, name(path)


def test_exceptions_are_needed():
    for file, other in EXCEPTIONS:
        assert any(module[:2] == ("server", other) for module in imported(SERVER / file)), f"{file} does not import {other}"


def test_one_module_knows_shared_memory_objects():
    """How they are made, opened and removed, and what their errors are, is in `protocol/shm/regions.py`."""
    users = [name(path) for path in SOURCES if "posix_ipc" in path.read_text()]
    assert users == ["shmcache/protocol/shm/regions.py"]


def test_crates_import_one_way():
    """Also in tests and build scripts. The read path builds without Lua and PyO3."""
    engine = ROOT / "shmcache/engine"
    assert set(tomllib.loads((engine / "Cargo.toml").read_text())["workspace"]["members"]) == set(CRATES)
    needs = {each["name"]: set(each.get("dependencies", ())) for each in tomllib.loads((engine / "Cargo.lock").read_text())["package"]}
    assert {crate: needs[crate] & {*CRATES, "luajit-src", "pyo3"} for crate in CRATES} == CRATES


def test_no_folder_has_over_25_source_files():
    counts = Counter(name(path.parent) for path in SOURCES + RUST)
    assert not {folder: count for folder, count in counts.items() if count > 25}, "group its files by subject"


def test_the_owner_has_at_most_50_fields():
    text = (ROOT / "shmcache/engine/worker/src/owner/mod.rs").read_text()
    fields = re.findall(r"^    (?:pub\S* )?\w+: ", text.partition("pub struct Owner {")[2].partition("\n}")[0], re.MULTILINE)
    assert 10 < len(fields) <= 50, "state with a subject of its own belongs in a struct, as in owner/budget/"


def test_named_source_files_exist():
    """A path in backticks, in a page or a comment, is the end of a real file's path."""
    files = ["/" + path for path in project_files()]
    ends = {path[at:] for path in files for at, letter in enumerate(path) if letter == "/"}
    pages = [*(ROOT / "docs/internals").glob("*.md"), ROOT / "CONTRIBUTING.md"]
    named = {(name(path), found) for path in SOURCES + RUST + pages for found in re.findall(r"`([\w/]+\.(?:rs|py))`", path.read_text())}
    assert not sorted(pair for pair in named if "/" + pair[1] not in ends)
