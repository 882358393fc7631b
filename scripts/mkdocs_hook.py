"""A MkDocs hook that adapts pages written for GitHub.

The site gets the README as its home page, and the other files outside docs/ that pages link to.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
README = ROOT / "README.md"
RELATIVE_LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")
"""The file of a link, without its anchor."""
TEXT_BEFORE_LIST = re.compile(r"^(?!\* |\d+\. |\s).+\n(?=\* |1\. )", re.MULTILINE)
"""MkDocs needs a blank line after it."""


def site_path(path: Path) -> str:
    if path == README:
        return "index.md"
    return path.relative_to(DOCS if path.is_relative_to(DOCS) else ROOT).as_posix()


def target(page: Path, link: str) -> Path:
    return (page.parent / link).resolve()


def github_anchor(heading: str, separator: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def on_config(config: MkDocsConfig) -> None:
    config.mdx_configs["toc"]["slugify"] = github_anchor


def on_files(files: Files, config: MkDocsConfig) -> None:
    pages = [*ROOT.glob("*.md"), *DOCS.rglob("*.md")]
    linked = {target(page, link) for page in pages for link in RELATIVE_LINK.findall(page.read_text())}
    for path in sorted({README, *linked}):
        # MkDocs reports a link to a missing file.
        if path.is_file() and not path.is_relative_to(DOCS):
            files.append(File.generated(config, site_path(path), abs_src_path=str(path)))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    source, directory = Path(page.file.abs_src_path or ""), Path(page.file.src_uri).parent

    def on_the_site(link: re.Match[str]) -> str:
        return os.path.relpath(site_path(target(source, link[0])), directory)

    return TEXT_BEFORE_LIST.sub(r"\g<0>\n", RELATIVE_LINK.sub(on_the_site, markdown))


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    # GitHub needs the backslash for a bar in a table's code, and removes it.
    html = re.sub(r"<td>.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
    # site.css keeps short code on one line, so that none breaks inside an option such as `--data-dir`.
    return re.sub(r"<code>(?=[^<\n]{1,30}</code>)", '<code class="short">', html)
