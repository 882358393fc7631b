"""`shmcache restart --rolling`: the processes of an instance, one after the other, while it serves."""

import json
import time
from typing import Annotated, Any, Final

import typer

from shmcache.errors import ConfigError, Unavailable

from .common.instance import Instance
from .common.options import Json

_LOOK_S: Final = 0.05
_ASK_S: Final = 15.0
"""The supervisor looks at the installed package before it answers."""


def register(app: typer.Typer) -> None:
    app.command("restart")(restart)


def restart(
    name: Instance = "default",
    rolling: Annotated[bool, typer.Option("--rolling", help="Restart one process at a time while the instance keeps serving. Required.")] = False,
    as_json: Json = False,
) -> None:
    """Restart all processes of a local instance except the supervisor, one at a time, for example after a patch release."""
    from shmcache.protocol.releases import check_instance
    from shmcache.protocol.shm.directory import Directory
    from shmcache.protocol.wire.supervisor_requests import ask_supervisor
    from shmcache.server.common.paths import socket_folder

    if not rolling:
        raise ConfigError(
            "restart requires --rolling. To restart the supervisor too, run `shmcache stop`, then the command that started "
            "the instance; the data stays in shared memory"
        )
    snapshot = Directory.open(name).snapshot()
    check_instance(name, snapshot.release)
    folder = socket_folder(snapshot)
    status = ask_supervisor(folder, name, "restart", timeout=_ASK_S)
    said: dict[str, str] = {}
    while True:
        if not as_json:
            _say(status, said)
        if status["is_over"]:
            break
        time.sleep(_LOOK_S)
        status = ask_supervisor(folder, name, "restarting")
    if as_json:
        print(json.dumps(status))
    elif not status["error"]:
        print(f"instance {name}: {len(status['steps'])} processes restarted in {sum(step['seconds'] for step in status['steps']):.1f} s")
    if status["error"]:
        raise Unavailable(f"the rolling restart was aborted: {status['error']}")


def _say(status: dict[str, Any], said: dict[str, str]) -> None:
    """A line for each stage of each process that is new."""
    for number, step in enumerate(status["steps"], 1):
        stage, role = step["stage"], step["role"]
        if stage == "waiting" or said.get(role) == stage:
            continue
        said[role] = stage
        ending = f"ready after {step['seconds']:.2f} s, pid {step['pid']}" if stage == "done" else stage
        print(f"[{number}/{len(status['steps'])}] {role}: {ending}", flush=True)
