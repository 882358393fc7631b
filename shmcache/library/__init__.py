"""libshmcache, its headers and its adapters for PHP and Go (docs/guides/local-reads.md)."""

from pathlib import Path
from typing import Final

PREFIX: Final = Path(__file__).resolve().parent
"""The directory with `include/`, `lib/`, `php/` and `go/`."""
