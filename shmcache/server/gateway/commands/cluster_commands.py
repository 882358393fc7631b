"""CLUSTER, READONLY and ASKING. Without `--resp-cluster`, an instance is one node that owns all slots."""

import hashlib
from functools import partial
from typing import Any

from ....errors import CommandFailed, WrongSet
from ....protocol.commands import SlotMap, slot_of_key
from ....protocol.shm.directory import SLOTS
from ..administration.server_commands import replication_state
from ..arguments import integer, word
from ..connection import Connection
from ..replies import Redirect
from ..rows import answers
from .libraries import detects_mode

_DISABLED = "This instance has cluster support disabled"
_SCAN_KEYS = 1_000


def node_id(gateway: Any) -> bytes:
    """Of the node: the same for all its gateways, as long as it has its name and port."""
    return hashlib.sha1(f"{gateway.instance}:{gateway.settings.port}".encode()).hexdigest().encode()


def _address(client: Connection) -> tuple[bytes, int]:
    """As this client reached the server, so that it can do so again."""
    host, _, port = client.local.rpartition(":")
    # NAT hides the address that the client has used. A Unix socket has port 0.
    if client.gateway.settings.port_offset is not None and int(port or 0):
        host, _, port = client.gateway.settings.advertised(int(port)).rpartition(":")
    return host.strip("[]").encode(), int(port or 0)


@answers(
    "CLUSTER ADDSLOTS", "CLUSTER ADDSLOTSRANGE", "CLUSTER BUMPEPOCH", "CLUSTER COUNT-FAILURE-REPORTS", "CLUSTER COUNTKEYSINSLOT",
    "CLUSTER DELSLOTS", "CLUSTER DELSLOTSRANGE", "CLUSTER FAILOVER", "CLUSTER FLUSHSLOTS", "CLUSTER FORGET", "CLUSTER GETKEYSINSLOT",
    "CLUSTER INFO", "CLUSTER KEYSLOT", "CLUSTER LINKS", "CLUSTER MEET", "CLUSTER MYID", "CLUSTER MYSHARDID", "CLUSTER NODES",
    "CLUSTER REPLICAS", "CLUSTER REPLICATE", "CLUSTER RESET", "CLUSTER SAVECONFIG", "CLUSTER SET-CONFIG-EPOCH", "CLUSTER SETSLOT",
    "CLUSTER SHARDS", "CLUSTER SLAVES", "CLUSTER SLOTS",
)  # fmt: skip
async def cluster(client: Connection, args: list[bytes]) -> Any:
    name = word(args[1])
    gateway = client.gateway
    emulates = gateway.settings.emulates_cluster and not detects_mode(client)
    if not (gateway.settings.resp_cluster or emulates):
        raise CommandFailed("ERR", _DISABLED)
    if name == "KEYSLOT":
        return slot_of_key(args[2])
    if name in ("COUNTKEYSINSLOT", "GETKEYSINSLOT"):
        return await _keys_in_slot(client, args, name == "COUNTKEYSINSLOT")
    fields = {
        "cluster_state": "ok",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": SLOTS,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": 1,
        "cluster_size": 1,
        "cluster_current_epoch": gateway.route.epoch,
        "cluster_my_epoch": gateway.route.epoch,
        "cluster_stats_messages_sent": 0,
        "cluster_stats_messages_received": 0,
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    if gateway.node is not None and gateway.node.redirector is not None:
        gateway.node.look()
        return await gateway.node.redirector.answer(args, fields, client.has_tls)
    host, port = _address(client)
    me = node_id(gateway)
    match name:
        case "MYID" | "MYSHARDID":
            return me
        case "INFO":
            fields = {"cluster_enabled": 0, **fields}
            return "".join(f"{field}:{value}\r\n" for field, value in fields.items()).encode()
        case "SLOTS":
            return [[0, SLOTS - 1, [host, port, me, {}]]]
        case "SHARDS":
            state = await replication_state(client)
            node = {
                b"id": me,
                b"port": port,
                **({b"tls-port": port} if client.has_tls else {}),
                b"ip": host,
                b"endpoint": host,
                b"role": b"replica" if state["is_replica"] else b"master",
                b"replication-offset": state["offset"],
                b"health": b"online",
            }
            return [{b"slots": [0, SLOTS - 1], b"nodes": [node]}]
        case "NODES":
            at = f"{host.decode()}:{port}@0"
            return f"{me.decode()} {at} myself,master - 0 0 {gateway.route.epoch} connected 0-{SLOTS - 1}\n".encode()
    raise CommandFailed("ERR", _DISABLED)


async def _keys_in_slot(client: Connection, args: list[bytes], only_count: bool) -> Any:
    """By a walk over the shard that has the slot: there is no index by slot."""
    slot = integer(args[2])
    most = SLOTS * SLOTS if only_count else integer(args[3])
    if not 0 <= slot < SLOTS or most < 0:
        raise CommandFailed("ERR", "Invalid slot" if not 0 <= slot < SLOTS else "Invalid number of keys")
    found = await client.gateway.serve(client, slot, partial(_scan_slot, client.gateway, slot, most))
    if isinstance(found, Redirect) and found.args[0] != "TRYAGAIN":
        # As in Redis, a node has no keys in another node's slot.
        found = []
    elif isinstance(found, Exception):
        raise found
    return len(found) if only_count else found[:most]


async def _scan_slot(gateway: Any, slot: int, most: int) -> list[bytes]:
    """Raises WrongSet if the served slots change meanwhile, because SCAN skips the others."""
    node = gateway.node
    before = node and node.look().served
    slots: SlotMap = gateway.slots
    shard = slots.shard_of[slot]
    found: list[bytes] = []
    # The first cursor of a shard, as SCAN over several shards counts (protocol/commands.py).
    cursor = shard
    while True:
        result = await gateway.ask("SCAN", cursor, "COUNT", _SCAN_KEYS)
        found += (key for key in result[1] if slot_of_key(key) == slot)
        cursor = int(result[0])
        if cursor == 0 or cursor % slots.shards != shard or len(found) >= most:
            break
    if node is not None and node.look().served != before:
        raise WrongSet("WRONGSET", "slots were moved during the scan")
    return list(dict.fromkeys(found))


@answers("READONLY", "READWRITE")
def readonly(client: Connection, args: list[bytes]) -> Any:
    if client.gateway.node is None:
        raise CommandFailed("ERR", _DISABLED)
    client.reads_stale = word(args[0]) == "READONLY"
    client.gateway.port.set_reads_stale(client.id, client.reads_stale)
    return "OK"


@answers("ASKING")
def asking_(client: Connection, args: list[bytes]) -> Any:
    if not client.gateway.settings.resp_cluster:
        raise CommandFailed("ERR", _DISABLED)
    return "OK"

