"""`shmcache doctor`: print the checks; with --clean remove what crashed servers left."""

import dataclasses
import json
import shutil
import sys
from typing import Annotated

import typer

from ..common.instance import InstanceOrAll
from ..common.options import Json


def register(app: typer.Typer) -> None:
    app.command("doctor")(doctor)


def doctor(
    name: InstanceOrAll = None,
    clean: Annotated[bool, typer.Option("--clean", help="Remove the data of stopped instances from /dev/shm.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not prompt for confirmation.")] = False,
    disk: Annotated[bool, typer.Option("--disk", help="Also measure fsync latency in each data directory (writes 80 KB).")] = False,
    as_json: Json = False,
) -> None:
    """Check this host and its instances, and suggest fixes. Exits with 1 if a check fails."""
    from .facts import all_checks
    from .report import report

    removed = _clean(name, yes, quiet=as_json) if clean else []
    checks = all_checks(None if name in removed else name, disk)
    if as_json:
        print(json.dumps({"checks": [dataclasses.asdict(check) for check in checks], "removed": removed}, indent=1))
    else:
        # A pipe gets whole lines, for grep.
        print(*report(checks, shutil.get_terminal_size((sys.maxsize, 0)).columns, is_terminal=sys.stdout.isatty()), sep="\n")
    if any(check.level == "fail" for check in checks):
        raise typer.Exit(1)


def _clean(only: str | None, yes: bool, quiet: bool) -> list[str]:
    """Purge every instance whose supervisor is gone and whose owners are, too."""
    from shmcache.server.supervisor import regions

    removed = []
    objects = regions.list_objects(only)
    for name in sorted({item.instance for item in objects}):
        mine = [item for item in objects if item.instance == name]
        if any(item.in_use for item in mine) or regions.supervisor_alive(name):
            continue
        size = sum(item.allocated_bytes for item in mine) // (1 << 20)
        if not yes and not typer.confirm(f"Remove the {len(mine)} shared memory objects of {name} ({size} MB)?", err=quiet):
            continue
        regions.purge(name)
        removed.append(name)
        if not quiet:
            print(f"removed {name} ({size} MB)")
    return removed
