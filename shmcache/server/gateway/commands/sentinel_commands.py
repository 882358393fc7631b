"""SENTINEL and FAILOVER. They are unknown outside a cluster, as is SENTINEL with `--resp-cluster`."""

from typing import Any

from ....errors import CommandFailed
from ....protocol.subcommands import SUBCOMMANDS
from ..arguments import word
from ..connection import Connection
from ..rows import answers, unknown
from .libraries import detects_mode


@answers(*(f"SENTINEL {name}" for name in SUBCOMMANDS["SENTINEL"] if name != "HELP"))
async def sentinel(client: Connection, args: list[bytes]) -> Any:
    node = client.gateway.node
    if node is None or node.redirector is not None:
        raise unknown(args)
    if word(args[1]) == "MASTERS" and not client.is_sentinel and detects_mode(client):
        # StackExchange.Redis probes every server with it. A demotion must still close that connection.
        raise unknown(args)
    return await node.sentinel.answer(client, node.look(), args)


@answers("FAILOVER")
def failover(client: Connection, args: list[bytes]) -> Any:
    refuse_in_cluster(client, "FAILOVER")
    raise unknown(args)


def refuse_in_cluster(client: Connection, command: str) -> None:
    """For commands that set roles by hand. Raises CommandFailed."""
    if (node := client.gateway.node) is not None:
        name = node.standing.memory.set
        sentinel = f"SENTINEL FAILOVER {name} or " if node.redirector is None else ""
        advice = f"Use {sentinel}`shmcache cluster failover {name}`"
        raise CommandFailed(
            "ERR", f"{command} is not allowed in a cluster, which assigns the roles. {advice}"
        )
