"""Files are formatted by `ruff format` and rustfmt, except the older ones in `unformatted.txt`."""

import functools
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import commit_or_skip, project_files
from tests.support.programs import program_or_skip

ROOT = Path(__file__).resolve().parents[1]
LISTED = set((ROOT / "tests/unformatted.txt").read_text().split())
LAST_UNCHECKED_COMMIT = "2663ed6"


def run(*command, **options):
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, **options)


def renamed(names, root=ROOT, since=LAST_UNCHECKED_COMMIT):
    """Today's names of these files, after the renames that git sees in each commit and in the index."""
    names, options = set(names), ["--find-renames", "--diff-filter=R", "--name-status"]
    for words in (["log", "--reverse", "--format=", f"{since}..HEAD"], ["diff", "HEAD"]):
        found = run("git", "-C", root, *words, *options)
        assert found.returncode == 0, found.stderr
        for _, old, new in (line.split("\t") for line in found.stdout.splitlines() if line):
            if old in names:
                names = names - {old} | {new}
    return names


@functools.cache
def exempt():
    commit_or_skip(LAST_UNCHECKED_COMMIT)
    return renamed(LISTED)


def checked(*endings):
    return [name for name in project_files() if name.endswith(endings) and name not in exempt()]


def test_python_is_formatted():
    for check in (["format", "--check"], ["check", "--select", "E501", "--output-format", "concise"]):
        found = run(sys.executable, "-m", "ruff", *check, "--no-cache", *checked(".py", ".pyi"))
        assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.slow
def test_rust_is_formatted(monkeypatch):
    """Through stdin, because rustfmt would also check the modules that a named file declares."""
    cargo_bin = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "bin"
    monkeypatch.setenv("PATH", str(cargo_bin), prepend=os.pathsep)
    # Not rustup's proxy, which takes longer to start than rustfmt takes for a file.
    monkeypatch.setenv("PATH", run("rustc", "--print", "sysroot").stdout.strip() + "/bin", prepend=os.pathsep)
    rustfmt = [program_or_skip("rustfmt"), "--edition", "2024", "--config-path", "shmcache/engine"]
    texts = {name: (ROOT / name).read_text() for name in checked(".rs")}
    assert not [name for name, text in texts.items() if run(*rustfmt, input=text).stdout != text]


def test_the_list_of_exempt_files_only_shrinks():
    commit_or_skip(LAST_UNCHECKED_COMMIT)
    older = run("git", "ls-tree", "-r", "--name-only", LAST_UNCHECKED_COMMIT)
    assert not exempt() - renamed(older.stdout.splitlines()), f"new files are not exempt {older.stderr}"
    assert not [name for name in exempt() if not (ROOT / name).exists()], "remove these from the list"


def test_an_exemption_follows_renames(tmp_path):
    program_or_skip("git")

    def git(*words):
        done = run("git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@localhost", *words)
        assert done.returncode == 0, done.stderr

    (tmp_path / "first.py").write_text("x=1\n")
    for words in ("init", "add .", "commit -m one", "mv first.py second.py", "commit -m two"):
        git(*words.split())
    git("mv", "second.py", "third.py")
    assert renamed({"first.py", "other.py"}, tmp_path, "HEAD~") == {"third.py", "other.py"}
