"""A node that starts with an earlier state must lead its set, or a full sync would undo the restore."""

import contextlib
import json
from collections.abc import Callable
from typing import Any, Final

from ....cluster.etcd import Etcd
from ....cluster.registry import Registry, prefix_of
from ....cluster.settings import EtcdSettings
from ....config import Config
from ....errors import ConfigError
from ....limits import CLUSTER_PROBE_S, ETCD_TIMEOUT_S_MAX
from ....protocol.shm.cluster import read_memory
from ....protocol.wire.membership import NO_STANDBY, NodeRecord, SetState, name_of

_CAUSE: Final = "restore"
_ATTEMPTS_MAX: Final = 5
_BUSY_NODE_S: Final = 5.0
"""A slow node that counted as crashed would be deposed."""
IsRunning = Callable[[NodeRecord, float], bool]
"""Gets a timeout in seconds."""


def check_restore(config: Config, own: NodeRecord, registry: Registry, is_running: IsRunning) -> bool:
    """Whether the restore is to replace the data of other nodes. Raises ConfigError if one of them leads."""
    state, until_ms = registry.state_of(own.set), config.persistence.until
    others = [node for node in registry.nodes.values() if node.set == own.set and node.name != own.name]
    if not (state.version and others) or own.is_read_replica or own.name not in registry.nodes:
        return False
    leaders = [node for node in others if node.id in (state.primary, state.standby)]
    is_claimed = state.cause == _CAUSE and not state.is_deposed
    if is_claimed and until_ms and json.loads(state.text).get("until_ms") == until_ms:
        primary = registry.nodes.get(name_of(state.primary))
        if primary in others and not (primary in leaders and primary.is_stopped):
            # Another node has just restored the same time.
            return False
    if running := [
        node.name
        for node in leaders
        if is_running(node, CLUSTER_PROBE_S if node.is_stopped else _BUSY_NODE_S)
    ]:
        way_back = "omit --until" if until_ms else f"empty {config.persistence.data_dir}"
        raise ConfigError(
            f"restore: node {running[0]} is running, and its data would replace the restored ones. Stop all "
            f"nodes of set {own.set}, and start this one first. To join as a replica instead, {way_back}"
        )
    return True


def restored_state(own: NodeRecord, registry: Registry, rewound_ms: int, until_ms: int) -> SetState:
    """The set's next state. It names a new primary only if no node that is cut off could still write."""
    state = registry.state_of(own.set)
    changes = {"fork_nodes": (own.name,), "fork_stamp": rewound_ms << 16, "restored": own.name}
    if all(_has_ended(registry, one, own) for one in (state.primary, state.standby) if name_of(one)):
        changes |= {"epoch": state.epoch + 1, "primary": own.id, "standby": NO_STANDBY, "cause": _CAUSE}
    return state.successor(f"{own.id}/{rewound_ms}", until_ms=until_ms, **changes)


def _has_ended(registry: Registry, node_id: str, own: NodeRecord) -> bool:
    record = registry.nodes.get(name_of(node_id))
    if record is None or record.id != node_id:
        return record is not None and node_id in record.ended
    return record.is_stopped or record.place == own.place


def claim_set(
    config: Config, settings: EtcdSettings, is_running: IsRunning, rewound_ms: int, log: Any
) -> None:
    """Once the node has its new id. Raises ConfigError, Unavailable."""
    own = read_memory(config.instance.name).node
    with contextlib.closing(Etcd(settings, prefix_of(config.cluster.cluster))) as etcd:
        for _ in range(_ATTEMPTS_MAX):
            registry = Registry.parse(etcd.read(ETCD_TIMEOUT_S_MAX))
            state = registry.state_of(own.set)
            if state.primary == own.id:
                return
            if (state.restored, state.fork_stamp) == (own.name, rewound_ms << 16):
                log.warning(
                    "the set's primary or standby did not stop gracefully. This node leads when they have "
                    "returned, or after `shmcache cluster failover --accept-loss`"
                )
                return
            if not check_restore(config, own, registry, is_running):
                log.warning("if the set has another primary, its data replace the restored ones")
                return
            new = restored_state(own, registry, rewound_ms, config.persistence.until)
            keys = [f"set/{own.set}", *(f"node/{name_of(one)}" for one in (state.primary, state.standby))]
            etcd.swap(
                {key: registry.values.get(key, "") for key in keys}, {keys[0]: new.text}, ETCD_TIMEOUT_S_MAX
            )
    raise ConfigError(
        f"restore: set {own.set} keeps changing: stop its other nodes, and start this one first"
    )
