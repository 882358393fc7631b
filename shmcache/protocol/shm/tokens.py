"""A data directory and the shared memory that belongs to it have the same token."""

import contextlib
from pathlib import Path
from typing import Final

from .persistence import PersistenceRegion, Word

TOKEN_FILE: Final = "memory"


def token_text(token: int) -> str:
    """Earlier releases know no tokens: neither the region nor the directory has one."""
    return f"{token:016x}" if token else ""


def token_of(folder: Path) -> str:
    with contextlib.suppress(FileNotFoundError):
        return (folder / TOKEN_FILE).read_text("ascii", "replace").strip()
    return ""


def tokens_of(region: PersistenceRegion) -> tuple[str, ...]:
    """A start that ended between file and region has left the next token in the file."""
    return token_text(region.word(Word.TOKEN)), token_text(region.word(Word.NEXT_TOKEN))
