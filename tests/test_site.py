"""`mkdocs build --strict` makes a site with search, whose pages read as they do on GitHub."""

import json
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The strict build fails on a dead link or anchor, and on a page that `mkdocs.yml` does not list."""
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(directory)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return directory


def test_the_search_covers_pages_inside_and_outside_docs(site: Path) -> None:
    index = json.loads((site / "search/search_index.json").read_text())
    assert {"", "CHANGELOG/", "guides/cache/#stampede-protection"} <= {
        entry["location"] for entry in index["docs"]
    }


def test_a_linked_file_outside_docs_is_on_the_site(site: Path) -> None:
    assert 'href="../../packaging/alerts.yml"' in (site / "operations/install/index.html").read_text()
    assert (site / "packaging/alerts.yml").read_text() == (ROOT / "packaging/alerts.yml").read_text()


def test_a_bar_in_a_table_loses_its_backslash(site: Path) -> None:
    assert ">(A|B)</code>" in (site / "reference/commands/index.html").read_text()


def structure(html: str) -> Counter[str]:
    return Counter(re.findall(r"<(h\d|ul|ol|li|table|td|pre|code|strong|em|img)[ >]", html))


def test_pages_have_the_structure_that_github_shows(site: Path) -> None:
    """MkDocs needs a blank line before a table, four spaces before a nested list, and no code in a list."""
    github, differences = MarkdownIt().enable("table"), {}
    for page in [*ROOT.glob("*.md"), *DOCS.rglob("*.md")]:
        name = page.relative_to(DOCS if page.is_relative_to(DOCS) else ROOT).with_suffix("")
        built = site / (name.parent if name.name == "README" else name) / "index.html"
        ours = structure(built.read_text().partition('role="main"')[2].partition("<footer")[0])
        theirs = structure(github.render(page.read_text()))
        if ours != theirs:
            differences[str(name)] = {"only on the site": ours - theirs, "only on GitHub": theirs - ours}
    assert not differences
