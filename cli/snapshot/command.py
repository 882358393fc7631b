"""`shmcache snapshot save | list | info | verify | delete | restore | export | import`."""

import contextlib
import json
import shlex
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from shmcache.errors import CacheTimeout, ConfigError, DamagedFile
from shmcache.limits import PROGRESS_TIMEOUT_S
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from ..common.folder import (
    DataDir,
    DataKeyFile,
    StoppedDir,
    data_cipher,
    existing_folder,
    find_folder,
    keeper_call,
)
from ..common.instance import Instance, InstanceOption
from ..common.options import Json, finite
from ..common.outcome import REFUSED, fail
from ..common.sets import note_one_node
from ..moving.command import export, import_

Number = Annotated[int, typer.Argument(help="Snapshot number.", min=1)]

_POLL_S = 0.1

snapshot = typer.Typer(no_args_is_help=True, help="Save, verify, restore, export and import snapshots (backups).")


def register(app: typer.Typer) -> None:
    snapshot.command("export")(export)
    snapshot.command("import")(import_)
    app.add_typer(snapshot, name="snapshot")


@snapshot.command()
def save(
    name: Instance = "default",
    as_json: Json = False,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout", help="Seconds to wait for the snapshot. Default: as long as it makes progress.", min=0.001, callback=finite, show_default=False
        ),
    ] = None,
) -> None:
    """Save a snapshot of all acknowledged writes, and wait until it is on disk."""
    from shmcache.persistence.snapshots import snapshot_folder

    from ..common.progress import progress_bar

    note_one_node(name)
    began = time.monotonic()
    with progress_bar("snapshot", None) as update:

        def wait(number: int) -> dict[str, Any]:
            """Until that snapshot is not being made any more; the keeper's status then."""
            seen, advanced_at = None, 0.0
            while True:
                status: dict[str, Any] = keeper_call(name, "status")
                making = status["making"]
                if not making or making["number"] != number:
                    return status
                now, done, permille = time.monotonic(), making["bytes"], making.get("permille")
                update(done, done * 1000 / permille if permille else max(done, making["expected_bytes"]))
                if seen != (done, permille):
                    seen, advanced_at = (done, permille), now
                if timeout is None and now - advanced_at > PROGRESS_TIMEOUT_S:
                    raise CacheTimeout(f"snapshot {number} has made no progress for {PROGRESS_TIMEOUT_S:g} s; it continues in the background")
                if timeout is not None and now - began > timeout:
                    raise CacheTimeout(f"snapshot {number} did not finish within {timeout:g} s; it continues in the background")
                time.sleep(_POLL_S)

        making = keeper_call(name, "status", start=True)["making"]
        if making:
            # It may lack writes that came after it had begun.
            wait(making["number"])
        number = keeper_call(name, "save", {"wait": False})["number"]
        status = wait(number)
        last = status["last_snapshot"] or {"number": 0}
    if last["number"] < number:
        # Only a new keeper knows neither the snapshot nor an error.
        reason = keeper_call(name, "status")["last_error"] or "the keeper process was restarted; run the command again"
        fail(f"snapshot {number} failed: {reason}")
    found = {"number": number, "keys": last["keys"], "bytes": last["bytes"], "seconds": round(time.monotonic() - began, 3)}
    found["path"] = str(snapshot_folder(Path(status["data_dir"]), number))
    if as_json:
        print(json.dumps(found))
    else:
        print(f"snapshot {number}: {found['keys']:,} keys, {format_size(found['bytes'])}, {found['seconds']:.2f} s")
        print(f"  saved in {shown(found['path'])}\n  a start reads it only with --data-dir {shown(shlex.quote(status['data_dir']))}")


def _moment(ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(ms / 1000))


@snapshot.command("list")
def list_(
    name: Instance = "default", data_dir: DataDir = None, as_json: Json = False
) -> None:
    """List the snapshots, oldest first."""
    from shmcache.persistence.recovery import read_consistently
    from shmcache.persistence.snapshots import read_manifest, snapshot_numbers

    from .checking import summary

    folder = find_folder(name, data_dir)

    def describe(number: int) -> dict[str, Any]:
        try:
            return summary(folder, read_manifest(folder, number))
        except DamagedFile as damage:
            return {"number": number, "error": str(damage)}

    rows = read_consistently(folder, lambda: list(map(describe, snapshot_numbers(folder))))
    if as_json:
        print(json.dumps(rows, indent=1))
        return
    if not rows:
        print(f"no snapshot in {folder}")
    for row in rows:
        if "error" in row:
            print(f"{row['number']:>6}  corrupt: {shown(row['error'])}")
            continue
        log = f"followed by {len(row['segments'])} AOF segment(s), {format_size(row['log_bytes'])}" if row["segments"] else "no AOF follows"
        log += "" if row["purpose"] == "backup" else f" (made by a {row['purpose']})"
        print(f"{row['number']:>6}  {_moment(row['ended_ms'])}  {row['keys']:>12,} keys  {format_size(row['bytes']):>9}  {log}")


@snapshot.command()
def info(number: Number, name: Instance = "default", data_dir: DataDir = None, as_json: Json = False) -> None:
    """Show the details of a snapshot."""
    from dataclasses import asdict

    from shmcache.persistence.recovery import read_consistently
    from shmcache.persistence.snapshots import read_manifest, snapshot_folder

    from .checking import is_needed, summary

    folder = find_folder(name, data_dir)
    manifest, found = read_consistently(
        folder, lambda: (one := read_manifest(folder, number), {**summary(folder, one), "is_needed": is_needed(folder, number)})
    )
    if as_json:
        print(json.dumps({**found, "manifest": asdict(manifest)}, indent=1))
        return
    log = f"segments {found['segments'][0]} to {found['segments'][-1]}, {format_size(found['log_bytes'])}" if found["segments"] else "none"
    print(
        f"snapshot {number} of instance {manifest.instance}, release {manifest.release or 'unknown'}, in {snapshot_folder(folder, number)}\n"
        f"  begun    {_moment(manifest.began_ms)}, done {(manifest.ended_ms - manifest.began_ms) / 1000:.2f} s later\n"
        f"  keys     {manifest.keys:,}\n"
        f"  size     {format_size(manifest.bytes)} ({format_size(found['raw_bytes'])} before compression)\n"
        f"  log      {log}\n"
        f"  key      {manifest.key or 'not encrypted'}\n"
        f"  needed   {'yes: a cold start would load older data without it' if found['is_needed'] else 'no'}"
    )
    for shard in manifest.shards:
        print(f"  shard {shard.shard}  {shard.keys:,} keys  {format_size(shard.bytes)}  {shard.blocks} blocks  up to log position {shard.end}")


@snapshot.command()
def verify(
    number: Annotated[int | None, typer.Argument(help="Snapshot to verify, with the AOF after it. Default: all files.", min=1)] = None,
    name: InstanceOption = "default",
    data_dir: DataDir = None,
    data_key_file: DataKeyFile = "",
    as_json: Json = False,
) -> None:
    """Verify every block of the snapshots and the AOF. Exits with 1 and prints the file and offset if one is corrupt."""
    from shmcache.persistence.locking import holder_of

    from ..common.progress import progress_bar
    from .checking import bytes_to_check, check, print_checked

    folder = find_folder(name, data_dir)
    cipher = data_cipher(folder, data_key_file)
    with progress_bar("verify", bytes_to_check(folder, number)) as update:
        found = check(folder, number, update, in_use=bool(holder_of(folder)), cipher=cipher)
    print_checked(found, as_json)
    raise typer.Exit(REFUSED if found.damage else 0)


@snapshot.command()
def delete(
    number: Number,
    name: Instance = "default",
    data_dir: DataDir = None,
    force: Annotated[bool, typer.Option("--force", help="Delete the snapshot even if a cold start needs it or it is corrupt.")] = False,
) -> None:
    """Delete a snapshot, unless a cold start would load older data without it."""
    from shmcache.persistence.files import OS_FILES
    from shmcache.persistence.recovery import read_consistently
    from shmcache.persistence.snapshots import read_manifest, remove_snapshot, snapshot_numbers

    from .checking import is_needed

    folder = find_folder(name, data_dir)
    if number not in snapshot_numbers(folder):
        read_manifest(folder, number)
    if not force and read_consistently(folder, lambda: is_needed(folder, number)):
        raise ConfigError(f"snapshot {number} is needed: without it a cold start would load older data. Pass --force to delete it anyway")
    # Retention may remove it at the same time.
    with contextlib.suppress(FileNotFoundError):
        remove_snapshot(OS_FILES, folder, number)
    print(f"snapshot {number} deleted")


@snapshot.command()
def restore(
    data_dir: StoppedDir,
    number: Annotated[int | None, typer.Argument(help="Number of the snapshot to restore.", min=1)] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Change nothing; print the command for point-in-time recovery to this time (2026-11-24T18:00:00Z, or Unix seconds).")
    ] = None,
    data_key_file: DataKeyFile = "",
) -> None:
    """Make the next start of a stopped instance load an earlier snapshot. Newer files are moved to the subdirectory aside/."""
    from shmcache.persistence.lifecycle.restore import prepare
    from shmcache.persistence.locking import folder_held
    from shmcache.persistence.snapshots import read_manifest
    from shmcache.server.common.slots_file import refuse_time_before_move

    from ..common.progress import progress_bar
    from .checking import bytes_to_check

    folder = existing_folder(data_dir)
    if (number is None) == (until is None):
        raise ConfigError("specify either a snapshot number or --until")
    if until is not None:
        return _explain(folder, until)
    assert number is not None
    cipher = data_cipher(folder, data_key_file)
    with folder_held(folder, "snapshot restore"), progress_bar("verify", bytes_to_check(folder, number)) as update:
        refuse_time_before_move(str(folder), read_manifest(folder, number).ended_ms)
        done = prepare(folder, number, update, cipher)
    if done.aside is not None:
        print(f"moved to {done.aside}: {len(done.snapshots)} newer snapshot(s), {len(done.segments)} AOF segment(s)")
    print(
        f"snapshot {number} ({done.manifest.keys:,} keys, {_moment(done.manifest.ended_ms)}) is valid, and the next start loads it:\n"
        f"  shmcache serve --name {done.manifest.instance} --data-dir {folder} ..."
    )


def _explain(folder: Path, until: str) -> None:
    """Nothing has to be moved for a moment: a start with --until finds its snapshot and cuts the log by itself."""
    from shmcache.config import load
    from shmcache.persistence.point_in_time import find_restore_at
    from shmcache.persistence.recovery import read_consistently

    moment = load({"until": until}, environ={}).persistence.until
    found = read_consistently(folder, lambda: find_restore_at(folder, moment))
    if found is None:
        raise ConfigError(f"no snapshot or AOF in {folder}")
    source = f"snapshot {found.snapshot.number}" if found.snapshot else "the beginning of the AOF"
    log = f" and AOF segments {found.segments[0]} to {found.segments[-1]}, up to that time" if found.segments else "; no AOF follows it"
    print(
        f"recovery to {_moment(moment)} reads {source}{log}. No preparation is needed; run:\n"
        f"  shmcache serve --cold --until {until} --data-dir {folder} ...\n"
        "This start saves a new snapshot of that state. Later writes stay in the directory until retention removes them, so you can try another time."
    )
