"""The format and compression that the name of an export file asks for."""

import bz2
import gzip
import lzma
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, BinaryIO, Final

from shmcache.errors import ConfigError
from shmcache.protocol.zstd_frames import zstd

Compressor = Callable[[BinaryIO], AbstractContextManager[Any]]
"""Wraps a file, and leaves it open."""

_COMPRESSORS: Final[dict[str, Compressor]] = {
    **dict.fromkeys((".zst", ".zstd"), lambda file: zstd.ZstdFile(file, "wb", level=3)),
    # Without the empty name, gzip would record that of the unfinished file.
    ".gz": lambda file: gzip.GzipFile("", "wb", 6, file),
    ".xz": lambda file: lzma.open(file, "wb", preset=1),  # noqa: SIM115
    ".bz2": lambda file: bz2.BZ2File(file, "wb"),
}
_FORMATS: Final = {
    ".json": "json",
    ".jsonl": "json",
    ".ndjson": "json",
    ".msgpack": "msgpack",
    ".mpk": "msgpack",
}
_UNSUPPORTED: Final = frozenset(
    ".rdb .aof .resp .csv .tsv .xml .yaml .yml .sql .sqlite .parquet .xlsx .gpg .pgp .age .enc "
    ".zip .7z .rar .tar .tgz .txz .tbz2 .gzip .bzip2 .lz .lz4 .lzma .lzo .br .snappy".split()
)


def format_of(name: str, given: str | None) -> tuple[str, Compressor]:
    """`given`: the value of --format. Raises ConfigError if the name would promise other contents."""
    path = Path(name.lower())
    compressor = _COMPRESSORS.get(path.suffix)
    suffix = Path(path.stem).suffix if compressor else path.suffix
    encoding = given or _FORMATS.get(suffix, "json")
    if suffix in _UNSUPPORTED or suffix in _COMPRESSORS or _FORMATS.get(suffix, encoding) != encoding:
        raise ConfigError(
            f"{name}: the export would be {encoding}, not {suffix}. End the name in .jsonl or .msgpack, "
            "optionally followed by .zst, .gz, .xz or .bz2"
        )
    return encoding, compressor or nullcontext
