"""What the docs point at exists."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
SOURCES = [path for folder in ("shmcache", "cli", "replication") for path in (ROOT / folder).rglob("*") if path.suffix in (".py", ".pyi", ".rs") and "target" not in path.parts]


def anchor(heading: str) -> str:
    """As GitHub makes it of a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_lead_somewhere(page: Path):
    """To a file of the repository, and to a heading that is there."""
    dead = []
    for link in re.findall(r"\]\(([^)\s]+)\)", page.read_text()):
        target, _, place = link.partition("#")
        if "://" in target:
            continue
        file = page.parent / target if target else page
        if not file.exists() or (place and place not in map(anchor, re.findall(r"^#+ (.*)$", file.read_text(), re.MULTILINE))):
            dead.append(link)
    assert not dead


def test_comments_name_pages_that_there_are():
    named = {(path.relative_to(ROOT).as_posix(), page) for path in SOURCES for page in re.findall(r"docs/[\w/-]+\.md", path.read_text())}
    assert not [(path, page) for path, page in sorted(named) if not (ROOT / page).exists()]
