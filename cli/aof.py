"""`shmcache aof info | verify | repair`: the append-only file in a data folder."""

import json
import time
from typing import Annotated, Any

import typer

from shmcache.errors import DamagedFile
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from .common.folder import DataKeyFile, StoppedDir, data_cipher, existing_folder
from .common.options import Json
from .common.outcome import REFUSED

aof = typer.Typer(no_args_is_help=True, help="Inspect, verify and repair the append-only file (AOF).")


def register(app: typer.Typer) -> None:
    app.add_typer(aof, name="aof")


@aof.command()
def info(data_dir: StoppedDir, as_json: Json = False) -> None:
    """List the AOF segments with their size, last write time and state."""
    from shmcache.persistence.recovery import read_consistently
    from shmcache.persistence.segments import scan, segment_numbers, segment_path

    from .snapshot.checking import size_of

    folder = existing_folder(data_dir)
    scanned: dict[int, dict[str, Any]] = {}

    def describe(number: int) -> dict[str, Any]:
        if scanned.get(number, {}).get("is_whole"):
            return scanned[number]
        path = segment_path(folder, number)
        row: dict[str, Any] = {"number": number, "file": str(path), "bytes": size_of(path)}
        try:
            part = scan(path)
            row |= {
                "created_ms": part.meta.created_ms,
                "last_ms": part.last_ms,
                "continues": part.meta.continues,
                "shards": len(part.meta.starts),
                "blocks": part.blocks,
                "is_whole": part.is_whole,
                "end": part.end,
                "torn": part.torn.what if part.torn else "",
            }
        except DamagedFile as damage:
            row |= {"error": str(damage)}
        scanned[number] = row
        return row

    rows = read_consistently(folder, lambda: list(map(describe, segment_numbers(folder))))
    if as_json:
        print(json.dumps(rows, indent=1))
        return
    if not rows:
        print(f"no append-only file in {folder}")
    for row in rows:
        words = f"{row['number']:>6}  {format_size(row['bytes']):>9}  "
        if "error" in row:
            print(f"{words}corrupt: {shown(row['error'])}")
            continue
        end = "complete" if row["is_whole"] else f"incomplete at offset {row['end']}" if row["torn"] else "not closed"
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime((row["last_ms"] or row["created_ms"]) / 1000))
        print(f"{words}{row['blocks']:>8,} blocks  up to {when}  {'continues the previous segment' if row['continues'] else 'starts a new AOF'}, {end}")


@aof.command()
def verify(data_dir: StoppedDir, as_json: Json = False) -> None:
    """Verify every block of the AOF. Exits with 1 and prints the file and offset if one is corrupt."""
    from shmcache.persistence.locking import holder_of
    from shmcache.persistence.recovery import read_consistently
    from shmcache.persistence.segments import segment_numbers, segment_path

    from .common.progress import progress_bar
    from .snapshot.checking import Checked, check_log, print_checked, size_of

    folder = existing_folder(data_dir)
    found, numbers = Checked(), read_consistently(folder, lambda: segment_numbers(folder))
    with progress_bar("verify", sum(size_of(segment_path(folder, n)) for n in numbers)) as update:
        check_log(folder, numbers, found, update, False, bool(holder_of(folder)), None)
    print_checked(found, as_json)
    raise typer.Exit(REFUSED if found.damage else 0)


@aof.command()
def repair(
    data_dir: StoppedDir,
    yes: Annotated[bool, typer.Option("--yes", help="Apply the repair. Without this option, only report what would be lost.")] = False,
    data_key_file: DataKeyFile = "",
) -> None:
    """Truncate the corrupt AOF of a stopped instance so that it can start. The removed data is saved in separate files."""
    from shmcache.persistence.locking import folder_held
    from shmcache.persistence.repair import inspect
    from shmcache.persistence.repair import repair as carry_out

    folder = existing_folder(data_dir)
    with folder_held(folder, "aof repair"):
        # Without its key everything that is encrypted would look damaged.
        cipher = data_cipher(folder, data_key_file)
        report = inspect(folder, cipher)
        print(report.text)
        if report.is_sound:
            return
        if not yes:
            print("nothing was changed; pass --yes to repair. The instance will never load the truncated writes")
            raise typer.Exit(REFUSED)
        _, kept = carry_out(folder, cipher)
    print("repaired; the removed data is saved in " + ", ".join(map(str, kept)))
