"""The code in a Markdown page, as a CommonMark parser finds it: also indented, and inside lists."""

import re
from pathlib import Path
from typing import NamedTuple

# A dependency of Rich.
from markdown_it import MarkdownIt


class Block(NamedTuple):
    language: str
    """Empty for an untagged or indented block, and for HTML."""
    line: int
    text: str


def code_blocks(page: Path) -> list[Block]:
    return [
        Block(token.info.strip(), (token.map or [0])[0] + 1, token.content)
        for token in MarkdownIt().parse(page.read_text())
        if token.type in ("fence", "code_block") or (token.type == "html_block" and "<pre" in token.content)
    ]


def code_in(page: Path, language: str) -> str:
    """All blocks of a language, in order."""
    return "\n".join(block.text for block in code_blocks(page) if block.language == language)


def named_files(page: Path) -> dict[str, str]:
    """The blocks whose first line is a comment with a file name, such as `# shop.py`, by that name."""
    found = ((re.match(r"# (\w+\.\w+)\n", block.text), block.text) for block in code_blocks(page))
    return {name[1]: text for name, text in found if name}


def shell_lines(page: Path) -> list[str]:
    """The commands of the `sh` blocks, without comments, and with continued lines joined."""
    lines = code_in(page, "sh").replace("\\\n", " ").splitlines()
    return [command for line in lines if (command := f" {line}".partition(" #")[0].strip())]


def code_spans(page: Path) -> list[str]:
    """The inline code, also that in tables."""
    tokens = MarkdownIt().enable("table").parse(page.read_text())
    return [each.content for token in tokens for each in token.children or () if each.type == "code_inline"]
