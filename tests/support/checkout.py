"""The project's files, in a clone or in an unpacked archive."""

import functools
import os
import subprocess
from pathlib import Path

from tests.support.programs import find_program, skip_for_lack

ROOT = Path(__file__).resolve().parents[2]


def _git(*words):
    """The output, or None if this is no clone or the command fails."""
    if not (ROOT / ".git").exists() or not find_program("git"):
        return None
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=False)
    return None if done.returncode else done.stdout


def commit_or_skip(commit):
    if _git("cat-file", "-e", f"{commit}^{{commit}}") is None:
        skip_for_lack("the git history: use `git clone`, or `git fetch --unshallow`")


@functools.cache
def project_files():
    """Relative paths, without what builds and tools have left."""
    if (listed := _git("ls-files", "--cached", "--others", "--exclude-standard")) is not None:
        return [name for name in listed.splitlines() if (ROOT / name).exists()]
    ignored, names = {line.strip("/") for line in (ROOT / ".gitignore").read_text().split()}, []
    for directory, below, files in os.walk(ROOT):
        below[:] = set(below) - ignored
        names += [Path(directory, file).relative_to(ROOT).as_posix() for file in files]
    return sorted(names)
