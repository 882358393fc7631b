"""`shmcache snapshot export` and `import`: data as a stream of records."""

import contextlib
import json
import sys
import time
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import typer

from shmcache._engine import split_database
from shmcache.errors import ConfigError, DamagedFile, ShmcacheError
from shmcache.protocol.shown import shown

from ..common.connection import open_client, parse_target
from ..common.folder import DataDir, DataKeyFile, data_cipher, existing_folder
from ..common.instance import UrlOrName, local_name
from ..common.options import Json, Timeout, finite
from ..common.outcome import REFUSED, exit_code_of, fail
from ..common.pipe import end_with_reader
from ..common.sets import ThisNode, find_sets

File = Annotated[str, typer.Argument(metavar="FILE|-", help="Output file; - is stdout. A name ending in .zst, .gz, .xz or .bz2 is compressed.")]
Keep = Annotated[bool, typer.Option("--keep/--replace", help="Keep or replace keys that already exist.")]


class Encoding(StrEnum):
    JSON = "json"
    MSGPACK = "msgpack"


def export(
    file: File,
    url: UrlOrName = None,
    data_dir: DataDir = None,
    number: Annotated[int | None, typer.Option("--number", help="Export only this snapshot, without the AOF. Requires --data-dir.", min=1)] = None,
    encoding: Annotated[Encoding | None, typer.Option("--format", help="JSON lines or msgpack. Default: msgpack for a .msgpack file, else json.")] = None,
    data_key_file: DataKeyFile = "",
    this_node: ThisNode = False,
    as_json: Json = False,
    timeout: Timeout = 10.0,
) -> None:
    """Export all keys and function libraries of an instance, a cluster or one node's data directory to a portable file."""
    from ..common.progress import progress_bar
    from .cluster_reading import ClusterSource
    from .file_names import format_of
    from .reading import FolderSource, LiveSource
    from .stream import StreamWriter

    if number is not None and data_dir is None:
        raise ConfigError("--number requires --data-dir: a running instance exports its current data")
    form, compressor = format_of(file, encoding)
    sets = None if data_dir is not None else find_sets(parse_target(url), timeout, this_node=this_node)
    with sets or contextlib.nullcontext():
        source: FolderSource | LiveSource | ClusterSource
        if sets:
            source = ClusterSource(sets)
        else:
            name = local_name("snapshot export", url)
            source = LiveSource(name) if data_dir is None else FolderSource(existing_folder(data_dir), number, data_cipher(data_dir, data_key_file))
        about = {"created_ms": time.time_ns() // 1_000_000, "source": source.about}
        is_json_on_stderr = as_json and file == "-"
        with _output(file) as stored, compressor(stored) as out, progress_bar("export", source.keys or None, "keys", has_lines=not is_json_on_stderr) as update:
            writer = StreamWriter(out, form, about=about)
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
    from shmcache.protocol.files import replacing

    if file == "-":
        # An export that is cut short is no backup.
        end_with_reader(REFUSED)
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    path = Path(file)
    if path.exists():
        raise ConfigError(f"{path} already exists")
    with replacing(path, syncs=True, temporary=f"{path.name}.unfinished") as out:
        yield out


def import_(
    file: Annotated[str, typer.Argument(metavar="FILE|DIR|-", help="An export, an RDB file or an AOF, or an append-only directory; - is stdin.")],
    url: UrlOrName = None,
    keep: Keep = False,
    as_json: Json = False,
    timeout: Annotated[float, typer.Option("--timeout", help="Timeout for each batch, in seconds.", min=0.001, callback=finite)] = 30.0,
) -> None:
    """Import an export file, or an RDB file or AOF of Redis or Valkey. Exits with 1 if the import is incomplete."""
    from ..common.progress import progress_bar
    from .loading import Loader
    from .sources import open_source
    from .stream import BadStream

    with open_source(file) as source, open_client(url, timeout) as client:
        loader = Loader(client, keep=keep, timeout=timeout)
        try:
            with loader, progress_bar("import", source.size or None) as update:
                try:
                    for place, record in source.records(update):
                        loader.add(place, record)
                except (BadStream, DamagedFile):
                    # What stands before the bad line is good.
                    loader.flush()
                    raise
                loader.finish()
        except KeyboardInterrupt:
            print(f"shmcache: interrupted: {loader.counts.text()}; the rest was not imported", file=sys.stderr)
            raise
        except ShmcacheError as error:
            fail(f"{error} ({loader.counts.text()}; the rest was not imported)", exit_code_of(error))
    loader.counts.other += source.skipped
    report(loader, as_json)


def report(loader: Any, as_json: bool, **more: Any) -> None:
    """What became of it, and the exit code."""
    from ..common.reply import quoted
    from .loading import EVICTED

    counts = loader.counts
    for stored, reason in loader.named:
        database, key = split_database(stored)
        where = f" of database {database}" if database else ""
        print(f"shmcache: not copied: {quoted(key[:200])}{where}: {shown(reason)}", file=sys.stderr)
    if counts.other[EVICTED]:
        print("shmcache: the data does not fit: give the instance more memory and import again", file=sys.stderr)
    print(json.dumps(counts.to_json() | more) if as_json else shown(counts.text()))
    raise typer.Exit(REFUSED if counts.other else 0)
