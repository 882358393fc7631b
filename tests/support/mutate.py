"""Apply each stored mutation to a scratch copy, and name the test that catches it.

A test counts only if it belongs to the default tier, fails with the mutation, and passes without it.
For a mutation in Rust, both runs use an engine without optimisation and without debug assertions.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

import shmcache
from shmcache import _engine
from tests.support.checkout import ROOT, project_files
from tests.support.mutations import QUICK_SHARE_MIN, Mutation, is_in_quick_list, stored_mutations
from tests.support.wheels import UNOPTIMISED, run

_BUILDS = ROOT / "target/mutations"
SOURCE_CHECKS = tuple(f"tests/test_{name}.py" for name in ("format", "mutations", "tidy", "types"))
"""They would notice the edit, and not its effect."""


class Scratch:
    """Copies of the project and of the installed package, with the running Python's other packages."""

    def __init__(self, root: Path) -> None:
        self._root, self._bin = root, root / ".venv/bin"
        self.output = ""
        """Of the latest run of pytest."""
        for name in project_files():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, root / name, follow_symlinks=False)
        (root / "target").mkdir()
        venv.create(self._bin.parent, symlinks=True)
        (packages,) = self._bin.parent.glob("lib/python*/site-packages")
        self._package = packages / "shmcache"
        shutil.copytree(shmcache.__path__[0], self._package, ignore=shutil.ignore_patterns("engine"))
        others = [path for path in sys.path if path.endswith("site-packages")]
        (packages / "scratch.pth").write_text("\n".join([str(root), *others]))
        for program in Path(sys.executable).parent.iterdir():
            if program.is_file() and not (self._bin / program.name).exists():
                self._add_program(program)

    def _add_program(self, program: Path) -> None:
        copy, content = self._bin / program.name, program.read_bytes()
        if content.startswith(b"#!"):
            copy.write_bytes(content.replace(bytes(program.parent), bytes(self._bin)))
            copy.chmod(0o755)
        else:
            copy.symlink_to(program)

    def build_engine(self) -> None:
        """From the copy's sources. Only the crates that have changed are compiled again."""
        variables = UNOPTIMISED | {"PYO3_PYTHON": sys.executable, "CARGO_INCREMENTAL": "1"}
        words = "cargo", "build", "--release", "--locked", "--package=python", f"--target-dir={_BUILDS}"
        run(*words, cwd=self._root / "shmcache/engine", **variables)
        self._install_engine(_BUILDS / "release/lib_engine.so")

    def _install_engine(self, built: Path | str) -> None:
        installed = self._package / Path(_engine.__file__).name
        installed.unlink()
        shutil.copy(built, installed)

    def _write(self, file: str, text: str) -> None:
        """Servers import the installed copy, and some tests import `cli` or `replication` directly."""
        if file.endswith(".rs"):
            (self._root / file).write_text(text)
            return
        for path in (self._root / file, self._package / file.removeprefix("shmcache/")):
            path.write_text(text)
            for bytecode in path.parent.glob(f"__pycache__/{path.stem}.*"):
                bytecode.unlink()

    @contextlib.contextmanager
    def mutated(self, mutation: Mutation) -> Iterator[None]:
        original = (self._root / mutation.file).read_text()
        self._write(mutation.file, mutation.source())
        try:
            if mutation.is_rust:
                self.build_engine()
            yield
        finally:
            self._write(mutation.file, original)
            self._install_engine(_engine.__file__)

    def _pytest(self, *words: str) -> list[str]:
        variables = os.environ | {"PYTHONDONTWRITEBYTECODE": "", "PYDANTIC_DISABLE_PLUGINS": "1"}
        command = [self._bin / "python", "-m", "pytest", "-q", "--tb=short", *words]
        done = subprocess.run(command, cwd=self._root, env=variables, capture_output=True, text=True)
        self.output = done.stdout + done.stderr
        if done.returncode in (pytest.ExitCode.INTERNAL_ERROR, pytest.ExitCode.USAGE_ERROR):
            sys.exit(self.output)
        return done.stdout.splitlines()

    def first_failure(self, *words: str) -> str:
        """Empty if no test fails."""
        failed = self._root / "target/failed"
        failed.unlink(missing_ok=True)
        self._pytest("-x", f"--failed-list={failed}", *words)
        return failed.read_text().partition("\n")[0]

    def default_tier(self, tests: Iterable[str]) -> list[str]:
        """The cases that `scripts/test` runs in the files of these tests."""
        files = sorted({test.partition("::")[0] for test in tests if test})
        return self._pytest("--collect-only", *files) if files else []


def catcher(scratch: Scratch, mutation: Mutation, tier: list[str], search: list[str]) -> str:
    """Empty if the mutation survives its stored test, and then all tests in `search`."""
    scratch.output = ""
    cases = [case for case in tier if "::" in case and mutation.test in (case, case.partition("[")[0])]
    with scratch.mutated(mutation):
        if cases and (found := scratch.first_failure(*cases)):
            return found
        why = "passes or is skipped" if cases else "is not in the default tier"
        print(f"{mutation.name}: its stored test {why}", flush=True)
        if not search:
            return ""
        print(f"{mutation.name}: searching {' '.join(search)}", flush=True)
        processes = os.environ.get("SHMCACHE_TEST_PROCESSES", "4")
        left_out = [f"--deselect={file}" for file in SOURCE_CHECKS]
        return scratch.first_failure("-n", processes, "--dist=loadfile", *left_out, *search)


def main() -> int:
    stored = stored_mutations()
    parser = argparse.ArgumentParser("scripts/mutate", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="of tests/mutations.toml; by default all")
    where = "where to look if the stored test does not catch it: by default in tests, without PATH nowhere"
    parser.add_argument("--search", nargs="*", default=["tests"], metavar="PATH", help=where)
    parser.add_argument("-v", "--verbose", action="store_true", help="show how each test fails")
    options = parser.parse_args()
    if unknown := set(options.names) - stored.keys():
        parser.error(f"no such mutation: {', '.join(sorted(unknown))}")
    chosen, caught = [stored[name] for name in options.names or stored], {}
    with tempfile.TemporaryDirectory(prefix="shmc-mutate-") as directory:
        # Some tests run programs as another user.
        os.chmod(directory, 0o755)
        scratch = Scratch(Path(directory))
        tier = scratch.default_tier(mutation.test for mutation in chosen)
        for mutation in chosen:
            if test := catcher(scratch, mutation, tier, options.search):
                caught[mutation] = test
                verdict = f"{'quick' if is_in_quick_list(test) else 'default':8} {test}"
            else:
                verdict = f"SURVIVED {mutation.promise}"
            print(f"{scratch.output if options.verbose else ''}{mutation.name:28} {verdict}", flush=True)
        for is_rust in sorted({mutation.is_rust for mutation in caught}):
            if is_rust:
                scratch.build_engine()
            tests = {test for mutation, test in caught.items() if mutation.is_rust == is_rust}
            if test := scratch.first_failure(*sorted(tests)):
                sys.exit(f"{scratch.output}{test} also fails without a mutation, so it proves nothing")
    quick = sum(map(is_in_quick_list, caught.values()))
    print(f"Of {len(chosen)} mutations, scripts/test catches {len(caught)}, and --quick at least {quick}.")
    return int(len(caught) < len(chosen) or (not options.names and quick < QUICK_SHARE_MIN * len(chosen)))


if __name__ == "__main__":
    sys.exit(main())
