"""The package's annotations are true as far as mypy can tell, and a user's program gets real types."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.markdown import code_blocks, named_files

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
PROGRAMS = sorted((ROOT / "tests/typed_programs").glob("*.py"))
"""They are only type-checked. `assert_type` pins a result, and `type: ignore` a mistake that mypy finds."""


USERS_SETTINGS = """
[mypy]
strict = True

[mypy-pandas.*]
# Its annotations are a separate package.
ignore_missing_imports = True

[mypy-celery.*,django.*]
# Likewise.
ignore_missing_imports = True

[mypy-tasks]
# So Celery's decorator has none.
disallow_untyped_decorators = False
"""


def mypy(*arguments: str, cwd: Path) -> None:
    command = [sys.executable, "-m", "mypy", *arguments]
    found = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.slow
def test_mypy_finds_nothing():
    """With the settings of pyproject.toml: strict, the whole package."""
    mypy(cwd=ROOT)


def program_of(page: Path) -> str:
    """The page's Python blocks as one program, with the page's line numbers. Named files are apart."""
    program, files = "", named_files(page).values()
    for block in code_blocks(page):
        if block.language == "python" and block.text not in files:
            program += "\n" * (block.line - program.count("\n")) + block.text
    return program


@pytest.mark.slow
def test_the_examples_pass_strict_mypy(tmp_path: Path):
    """Outside the checkout, mypy treats the package as installed, and reads it only if it has `py.typed`."""
    for page in PAGES:
        name = page.relative_to(ROOT).as_posix()
        if program := program_of(page):
            module = name.removesuffix(".md").replace("/", "_").replace("-", "_")
            (tmp_path / f"{module}.py").write_text(program)
        for file, text in named_files(page).items():
            if file.endswith(".py"):
                (tmp_path / file).write_text(text)
    for path in PROGRAMS:
        (tmp_path / path.name).write_text(path.read_text())
    (tmp_path / "mypy.ini").write_text(USERS_SETTINGS)
    # The test above has analysed most of the same modules. mypy compares their contents before it uses that.
    if (cache := ROOT / ".mypy_cache").exists():
        shutil.copytree(cache, tmp_path / cache.name)
    mypy(".", cwd=tmp_path)
