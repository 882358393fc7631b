"""Files are formatted by `ruff format` and rustfmt, except the older ones in `unformatted.txt`."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.programs import program_or_skip

ROOT = Path(__file__).resolve().parents[1]
EXEMPT = set((ROOT / "tests/unformatted.txt").read_text().split())
LAST_UNCHECKED_COMMIT = "2663ed6"


def run(*command, **options):
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, **options)


def checked(*patterns):
    listed = run("git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns)
    assert listed.stdout, listed.stderr
    return [name for name in listed.stdout.splitlines() if name not in EXEMPT and (ROOT / name).exists()]


def test_python_is_formatted():
    for check in (["format", "--check"], ["check", "--select", "E501", "--output-format", "concise"]):
        found = run(sys.executable, "-m", "ruff", *check, "--no-cache", *checked("*.py", "*.pyi"))
        assert found.returncode == 0, found.stdout + found.stderr


def test_rust_is_formatted(monkeypatch):
    """Through stdin, because rustfmt would also check the modules that a named file declares."""
    cargo_bin = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "bin"
    monkeypatch.setenv("PATH", str(cargo_bin), prepend=os.pathsep)
    rustfmt = [program_or_skip("rustfmt"), "--edition", "2021", "--config-path", "shmcache/engine"]
    texts = {name: (ROOT / name).read_text() for name in checked("*.rs")}
    assert not [name for name, text in texts.items() if run(*rustfmt, input=text).stdout != text]


def test_the_list_of_exempt_files_only_shrinks():
    older = run("git", "ls-tree", "-r", "--name-only", LAST_UNCHECKED_COMMIT)
    assert not EXEMPT - set(older.stdout.splitlines()), f"new files are not exempt {older.stderr}"
    assert not [name for name in EXEMPT if not (ROOT / name).exists()], "remove these from the list"
