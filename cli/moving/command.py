"""`shmcache snapshot export` and `import`: data as a stream of records."""

import contextlib
import json
import os
import sys
import time
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import typer

from ..folder import DataDir, DataKeyFile, data_cipher
from ..instance import Instance, UrlOrName
from ..options import Json, finite
from ..outcome import REFUSED
from ..pipe import end_with_reader

File = Annotated[str, typer.Argument(metavar="FILE|-", help="A file; - is stdin or stdout. A name that ends in .zst is zstd.")]
Keep = Annotated[bool, typer.Option("--keep/--replace", help="Keys that are there already stay / get the new value.")]


class Encoding(StrEnum):
    JSON = "json"
    MSGPACK = "msgpack"


def export(
    file: File,
    name: Instance = "default",
    data_dir: DataDir = None,
    number: Annotated[int | None, typer.Option("--number", help="With --data-dir: that snapshot as it is, without the log.", min=1)] = None,
    encoding: Annotated[Encoding, typer.Option("--format", help="Of the records.")] = Encoding.JSON,
    data_key_file: DataKeyFile = "",
    as_json: Json = False,
) -> None:
    """Write all keys of an instance, or of a data folder, as a stream that other programs can read (docs/operations/import-export.md)."""
    from shmcache.errors import ConfigError

    from ..folder import existing_folder
    from ..progress import progress_bar
    from .reading import FolderSource, LiveSource
    from .stream import StreamWriter

    if number is not None and data_dir is None:
        raise ConfigError("--number goes with --data-dir: of a running instance the present state is exported")
    if data_dir is not None:
        source: FolderSource | LiveSource = FolderSource(existing_folder(data_dir), number, data_cipher(data_dir, data_key_file))
    else:
        source = LiveSource(name)
    about = {"created_ms": time.time_ns() // 1_000_000, "source": source.about}
    with _output(file) as out, progress_bar("export", source.keys or None, "keys") as update:
        writer = StreamWriter(out, encoding.value, compressed=file.endswith(".zst"), about=about)
        for record in source:
            writer.write(record)
            if writer.records % 1_000 == 0:
                update(writer.keys, max(source.keys, writer.keys))
        writer.end()
    found = {"keys": writer.keys, "records": writer.records, "source": source.about, "file": file}
    text = json.dumps(found) if as_json else f"{writer.keys:,} keys of {source.about} written to {file}"
    print(text, file=sys.stderr if file == "-" else sys.stdout)


@contextlib.contextmanager
def _output(file: str) -> Iterator[BinaryIO]:
    """Under another name until it is whole; a file that is there is not replaced."""
    from shmcache.errors import ConfigError

    from ..files import naming

    if file == "-":
        # An export that is cut short is no backup.
        end_with_reader(REFUSED)
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    path = Path(file)
    if path.exists():
        raise ConfigError(f"{path} exists")
    beside = path.with_name(f"{path.name}.unfinished")
    try:
        with naming(path), beside.open("wb") as out:
            yield out
            out.flush()
            os.fsync(out.fileno())
        beside.rename(path)
    except BaseException:
        beside.unlink(missing_ok=True)
        raise


def import_(
    file: File,
    url: UrlOrName = None,
    keep: Keep = False,
    as_json: Json = False,
    timeout: Annotated[float, typer.Option("--timeout", help="Seconds for one batch.", min=0.001, callback=finite)] = 30.0,
) -> None:
    """Write the records of a stream, or of a Redis dump file, into an instance. Exit code 1 if some could not be stored."""
    from shmcache.errors import DamagedFile

    from ..connection import open_client
    from ..files import opened
    from ..progress import progress_bar
    from .loading import Loader
    from .rdb import is_rdb, read_rdb
    from .stream import BadStream, read_stream

    with opened(file) as (source, size, tell), open_client(url, timeout) as client, progress_bar("import", size or None) as update:
        loader = Loader(client, keep=keep, timeout=timeout)
        word, records = ("key", read_rdb(source, file)) if is_rdb(source) else ("line", read_stream(source, file))
        seen = 0
        try:
            for place, record in records:
                loader.add(f"{word} {place}", record)
                seen += 1
                if seen % 1_000 == 0 and size:
                    update(tell())
        except (BadStream, DamagedFile):
            # What stands before the bad line is good.
            loader.flush()
            raise
        except KeyboardInterrupt:
            print(f"shmcache: interrupted: {loader.counts.text()}; the rest is missing", file=sys.stderr)
            raise
        loader.flush()
    report(loader.counts, as_json)


def report(counts: Any, as_json: bool, **more: Any) -> None:
    """What became of it, and the exit code."""
    print(json.dumps(counts.to_json() | more) if as_json else counts.text())
    raise typer.Exit(REFUSED if counts.other else 0)
