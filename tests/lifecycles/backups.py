"""Backups as an oracle: a restore gives the requested state or refuses, and a failing backup says so."""

import contextlib
import shutil
import time

from shmcache.cli.status import describe
from tests.lifecycles import workload
from tests.lifecycles.lifecycle import SETTLE_S, connected
from tests.persistence.calls import keeper_call
from tests.support.instance import CheckFailed, RunningInstance, instance_folder, wait_until
from tests.support.object_store import CHEAP_RESTORE
from tests.support.signals import stopped


def full_state(client) -> dict:
    """Keys and function libraries."""
    _, *libraries = client.ask(["FUNCTION", "LIST"])[0]
    return workload.state(client) | {(0, "(libraries)"): (-1, sorted(library[2] for library in libraries))}


def state_of(node: RunningInstance) -> dict:
    with connected(node) as client:
        return full_state(client)


def compare(what: str, expected: dict, found: dict) -> None:
    if wrong := workload.differences(expected, found):
        raise CheckFailed(f"{what} differs in {len(wrong)} keys:\n" + "\n".join(wrong[:3]))


def troubles(node: RunningInstance) -> list[str]:
    """What `shmcache status` says about its backups."""
    return describe(node.name, time.time()).get("backup_troubles", [])


def starts(node: RunningInstance, refusal: str, **options) -> bool:
    """False if the start is refused with these words."""
    logged = len(node.log())
    try:
        node.start(**options)
    except AssertionError:
        if refusal not in node.log()[logged:]:
            raise
        return False
    return True


def restored(node: RunningInstance, source: str, until: str = "0") -> dict | None:
    """The state of a new instance with a copy of the node's `disk`, or its `archive`. None: it refuses."""
    options = {"resp": "127.0.0.1:0", "data_key_file": node.options["data_key_file"], "until": until}
    with instance_folder(**options) as other:
        directory = other.options["data_dir"] = other.folder / "data"
        if source == "archive":
            other.options["restore"] = node.options["archive"]
            other.environment |= CHEAP_RESTORE
        else:
            with stopped(node.child_pid("keeper")):
                shutil.copytree(
                    node.options["data_dir"], directory, ignore=shutil.ignore_patterns("ancestry.new")
                )
        return state_of(other) if starts(other, "that time") else None


def wait_saved(node: RunningInstance) -> None:
    """Until the disk and the archive have what the keeper has read."""

    def is_saved() -> bool:
        status = keeper_call(node, "status")
        aof, archive = status["aof"], status["archive"]
        is_archived = archive["state"] == "idle" and archive["segment"] == aof["segment"] - 1
        return aof["state"] == "good" and not aof["segment_has_records"] and is_archived

    keeper_call(node, "sync")
    wait_until(is_saved, SETTLE_S, "the AOF and the uploads catch up")


def check_newest(node: RunningInstance, source: str, expected: dict) -> None:
    """Backups follow the data with a delay, so this waits for them."""
    until = time.monotonic() + SETTLE_S
    while True:
        wait_saved(node)
        with contextlib.suppress(*[CheckFailed] * (time.monotonic() < until)):
            return compare(f"the restored {source}", expected, restored(node, source))
