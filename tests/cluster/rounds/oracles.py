"""The three judges of a round: safety, liveness and honest status. Each raises `Finding`."""

import contextlib
import itertools
import re
import time

import numpy as np
import redis

import shmcache
from shmcache._engine import SLOT_COUNT, Busy
from shmcache.cli.cluster.probes import check_ready
from shmcache.errors import OutOfMemory, ShmcacheError
from shmcache.limits import BALANCE_REST_S
from shmcache.observation.shares import nominal_bytes
from shmcache.protocol.attach import open_reader
from shmcache.server.common.gather import read_regions
from tests.cluster.rounds import data
from tests.cluster.rounds.machine import SMALLER_MEMORY_BYTES
from tests.cluster.rounds.site import SLACK_S
from tests.cluster.rounds.traffic import CALL_TIMEOUT_S, PADDING
from tests.replication.pairs import digests

RECOVERY_S = {0: 3.5, 1: 10.0}
"""By `ack`. An acknowledged write may need a new standby, and that a full sync."""
SETTLE_S = 20 + SLACK_S
_OVERRUN_S = 6.0
"""By how much a call may outlast its timeout. A DNS lookup times out after 10 s."""
_WRITING = ("ok", "no_standby", "no_failover")
_POLL_S = 0.2
_SUBKEY, _SUBKEY_NAME_AT = b"\xffP\x00\xff", 14
"""The prefix of a subkey, and the end of its collection's id."""
_ENTRIES_MAX = 1_000_000
_KEPT_SHARE_MIN = 0.05
"""Of the smallest limit. The keys may all be in one of three shards."""
_CAUSES = {"full disk": "disk|space", "etcd is full": "space"}
"""What `cluster status` must mention while such a condition lasts."""


class Finding(Exception):
    def __init__(self, oracle, text):
        super().__init__(f"{oracle}: {text}")


def wait_for(oracle, complaint, seconds):
    """Until `complaint()` returns nothing."""
    until = time.monotonic() + seconds
    while True:
        is_last = time.monotonic() > until
        try:
            text = complaint()
        except (ShmcacheError, Busy) as error:
            text = repr(error)
        if not text:
            return
        if is_last:
            raise Finding(oracle, f"after {seconds:.0f} s, {text}")
        time.sleep(_POLL_S)


# --- liveness and honest status --------------------------------------------------------------------------


def await_returned_loans(site):
    """After a full cache was emptied, its memory returns to the pool."""

    def complaint():
        for machine in site.machines.values():
            if machine.has_lease():
                with machine.inside():
                    shards = read_regions(machine.node.name, machine.node.options["workers"]).headers.values()
                if any(nominal_bytes(shard) < shard["memory_bytes"] // 2 for shard in shards):
                    return f"{machine} has the limits {[nominal_bytes(shard) for shard in shards]}"
        return ""

    wait_for("liveness", complaint, SETTLE_S + BALANCE_REST_S)


def check_service(site, client, damage, name, key, struck_at):
    """A promised write succeeds in time. While writes fail, no report keeps saying that the set is well."""
    acks, claims = damage.promised_acks(name), None
    while True:
        is_last = time.monotonic() > struck_at + RECOVERY_S[0] + SLACK_S
        # On a busy machine, every short call may time out.
        timeout_s = CALL_TIMEOUT_S + is_last * SLACK_S / 2
        if not (error := _write(client, key, 0, damage, timeout_s)):
            break
        if not damage.round.has("DNS times out for all"):
            latest = _claims(site, damage, name, key)
            claims = latest if claims is None else claims & latest
        if not acks and not claims:
            return
        if is_last:
            oracles = ["liveness"] * bool(acks) + ["honest status"] * bool(claims)
            text = f"set {name} takes no write {time.monotonic() - struck_at:.0f} s after the faults: {error}"
            raise Finding(" and ".join(oracles), text + f"; ok according to {sorted(claims)}" * bool(claims))
        time.sleep(_POLL_S)
    if 1 in acks:
        seconds = struck_at + RECOVERY_S[1] + SLACK_S - time.monotonic()
        wait_for("liveness", lambda: _write(client, key, 1, damage), seconds)


def _write(client, key, ack, damage, timeout_s=CALL_TIMEOUT_S):
    """Returns the error."""
    try:
        client.with_options(ack=ack, ack_timeout=1).execute_command("SET", key, PADDING, timeout=timeout_s)
    except ShmcacheError as error:
        if not (isinstance(error, OutOfMemory) and damage.may_lack_memory()):
            return f"a write with ack={ack} raises {error!r}"
    return ""


def _claims(site, damage, name, key):
    """The reports that say that the set takes writes. A node's own reports speak for clients on its host."""
    found = set()
    with contextlib.suppress(ShmcacheError):
        if any(one["name"] == name and one["health"] in _WRITING for one in site.status()["sets"]):
            found.add("cluster status")
    for machine in site.members(name):
        own = set()
        with contextlib.suppress(ShmcacheError), machine.inside():
            if check_ready(machine.node.name, 1.0) == "ready: primary":
                own.add(f"the readiness probe of {machine}")
        with contextlib.suppress(redis.RedisError), site.redis(machine) as port:
            port.execute_command("SENTINEL", "CKQUORUM", name)
            own.add(f"CKQUORUM at {machine}")
        if own and _write_locally(machine, key, damage):
            found |= own
    return found


def _write_locally(machine, key, damage):
    try:
        with machine.inside(), shmcache.connect(machine.node.url, timeout=CALL_TIMEOUT_S) as client:
            return _write(client, key, 0, damage)
    except ShmcacheError as error:
        return repr(error)


def check_causes(site, damage):
    """`cluster status` gives a reason for each set that is not ok, and names a lone full disk or etcd."""
    plan = damage.round
    if plan.has("DNS times out for all", "etcd is down"):
        return
    is_alone = len(plan.conditions) == 1 and not (plan.restart or plan.phase or damage.may_lack_memory())
    has_aof = all(node.has_aof for node, _ in damage.troubles) and (
        damage.troubles or plan.has("etcd is full")
    )
    cause = _CAUSES.get(plan.conditions[0].kind, "") if is_alone and has_aof else ""

    def complaint():
        status = site.status()
        if not re.search(cause, _summary(status), re.IGNORECASE):
            return f"cluster status does not mention the cause: {_summary(status)}"
        for one in status["sets"]:
            has_reason = one.get("cause") or any(
                node["problems"] or not node["answers"] for node in one["nodes"]
            )
            if one["health"] != _best(one) and not (has_reason or status["warnings"]):
                return f"cluster status gives no reason: {_summary(status)}"
        return ""

    wait_for("honest status", complaint, RECOVERY_S[1] + SLACK_S)


def _best(one):
    return "ok" if len(one["nodes"]) > 1 else "no_standby"


def _summary(status):
    sets = [f"{one['name']} is {one['health']} {one.get('cause') or ''}" for one in status["sets"]]
    nodes = [node for one in status["sets"] for node in one["nodes"]]
    roles = [" ".join([node["name"], node["role"], *node["problems"]]) for node in nodes]
    moves = [f"a move is {move['state']} ({move['error']})" for move in status["moves"]]
    return "; ".join([*sets, *roles, *moves, *status["warnings"]])


def await_health(site):
    """Without faults, the cluster recovers fully. Returns each set's machines in the order of their roles."""
    roles = {}

    def complaint():
        status = site.status()
        nodes = [node for one in status["sets"] for node in one["nodes"]]
        if (
            len(nodes) != len(site.machines)
            or any(one["health"] != _best(one) for one in status["sets"])
            or any(node["problems"] or not node["answers"] for node in nodes)
            or any(move["state"] in ("running", "waiting") for move in status["moves"])
        ):
            return f"the cluster has not recovered: {_summary(status)}"
        for one in status["sets"]:
            names = dict.fromkeys([one["primary"], one["standby"], *(node["name"] for node in one["nodes"])])
            roles[one["name"]] = [site.machines[name] for name in names if name]
        for machine in site.machines.values():
            with machine.inside():
                check_ready(machine.node.name, 5.0)
        return ""

    wait_for("liveness", complaint, SETTLE_S)
    return roles


def check_calls(traffic):
    if traffic.crashes:
        raise traffic.crashes[0]
    for one in traffic.writers:
        if one.slowest_s > CALL_TIMEOUT_S + _OVERRUN_S:
            raise Finding("liveness", f"a call of {one} took {one.slowest_s:.1f} s, far beyond its timeout")


# --- safety ----------------------------------------------------------------------------------------------


def _digests(machine):
    with machine.inside():
        return digests(machine.node)


def _entries(machine):
    """Key, stamp, node and digest of each key and subkey."""
    with machine.inside():
        snapshot = machine.node.snapshot()
        reader = open_reader(snapshot)
    shards, slots = range(len(snapshot.shards)), b"\xff" * (SLOT_COUNT // 8)
    return {entry for shard in shards for entry in reader.slot_entries(shard, slots, 0, _ENTRIES_MAX)}


def _difference(members):
    """A full sync may copy subkeys of a deleted collection. They stay for an hour, unseen by commands."""
    primary = next((one for one in members if one.has_lease()), members[0])
    wanted = _entries(primary)
    collections = {key[:_SUBKEY_NAME_AT] for key, *_ in wanted}
    for machine in set(members) - {primary}:
        held = _entries(machine)
        keys = (key for key, *_ in held - wanted)
        extra = [key for key in keys if not key.startswith(_SUBKEY) or key[:_SUBKEY_NAME_AT] in collections]
        if extra or wanted - held:
            return f"{machine} lacks {len(wanted - held)} entries of {primary}, and has {len(extra)} others"
    return ""


def await_equal_nodes(site):
    """Each set's nodes hold the same data, and only keys of its slots."""

    def complaint():
        owners = site.survey().owners
        for name in site.layout.sets:
            members = site.members(name)
            found = [_digests(machine) for machine in members]
            if len(set(found)) > 1 and (text := _difference(members)):
                return f"the nodes of set {name} differ: {text}"
            slots = np.flatnonzero(np.frombuffer(b"".join(found), np.uint64)) % SLOT_COUNT
            if owners.is_sharded and {owners.by_slot[slot] for slot in slots} - {name}:
                return f"set {name} has keys of other sets"
        return ""

    wait_for("safety", complaint, SETTLE_S)


def check_keys(client, damage, keys, deleted, sets_of):
    """No key is wrong or incomplete, no safe key is missing, and no deleted key is back.

    Returns the missing keys, and the number of safe ones.
    """
    missing, wrong = data.examine(client, keys)
    if wrong:
        raise Finding("safety", f"{len(wrong)} of {len(keys)} keys are wrong: {'; '.join(wrong[:3])}")
    safe = [
        key
        for key in keys
        if damage.keeps_old_keys(sets_of(key.slot)) and not damage.may_evict(has_ttl=key.has_ttl)
    ]
    if lost := missing & set(safe):
        places = sorted({" to ".join(sets_of(key.slot)) for key in lost})
        raise Finding("safety", f"{len(lost)} of {len(safe)} safe keys are lost, of {', '.join(places)}")
    for name in damage.layout.sets:
        own = [key for key in keys if sets_of(key.slot) == (name,)]
        # The target of a move may evict all its own keys for those that it receives.
        left = sum(key.bytes for key in keys if name in sets_of(key.slot) and key not in missing)
        written = sum(key.bytes for key in own)
        is_kept = damage.keeps_old_keys([name]) and not damage.round.has("full /dev/shm")
        if is_kept and left < min(written, SMALLER_MEMORY_BYTES) * _KEPT_SHARE_MIN:
            raise Finding("safety", f"eviction has left only {left} of {written} bytes in set {name}")
    if deleted and (count := client.exists(*deleted)):
        raise Finding("safety", f"{count} deleted keys are back")
    return missing, len(safe)


def check_traffic(client, damage, traffic):
    """One lease at a time. Local reads equal the port's. Increments are kept, atomic and executed once.

    Fencing tokens grow.
    """
    if traffic.double_leases:
        raise Finding("safety", f"{traffic.double_leases[0]} had a lease at once")
    for difference in (text for reader in traffic.readers for text in reader.differences):
        raise Finding("safety", difference)
    for writer in traffic.writers:
        results = list(writer.results)
        if writer.counters:
            final = [int(value or 0) for value in client.mget(writer.counters)]
            if max(final) > writer.attempts:
                raise Finding("safety", f"{writer.attempts} increments by {writer} have led to {final}")
            results.append([value + 1 for value in final])
        if damage.may_evict(has_ttl=False):
            continue
        parts = [one for one in results if len(set(one)) > 1]
        if parts and damage.keeps_transactions_atomic(writer.sets, writer.ack):
            raise Finding("safety", f"{writer} has seen a part of a transaction: {parts[0]}")
        if damage.keeps_new_writes(writer.sets, writer.ack):
            for before, after in itertools.pairwise(results):
                if any(old >= new for old, new in zip(before, after, strict=True)):
                    raise Finding(
                        "safety", f"{writer} has lost acknowledged writes: {after} follows {before}"
                    )
