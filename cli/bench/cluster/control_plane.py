"""`shmcache bench control-plane`: etcd's load with many sets, and the recovery when many primaries die."""

import contextlib
import json
import resource
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ...common.options import Json
from ..common.launcher import PeerMissing
from ..common.results import Row, emit, missing
from .failover_servers import etcd_members

if TYPE_CHECKING:
    import psutil

    from shmcache.protocol.shm.cluster import Memory

    from .simulated_agents import Simulation

_SETS_MAX: Final = 512
_READS: Final = 30


def control_plane(
    sets: Annotated[
        int, typer.Option("--sets", help="Replica sets of three nodes.", min=2, max=_SETS_MAX)
    ] = 8,
    seconds: Annotated[
        float,
        typer.Option(
            "--seconds",
            help="Length of the steady state. 0: only single requests, without agents.",
            min=0,
            max=3_600,
        ),
    ] = 60,
    as_json: Json = False,
) -> None:
    """Measure etcd's load with simulated agents, and the recovery when a third of the primaries die."""
    # Each agent has a socket and an eventfd.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        rows = _measure(sets, seconds)
    except PeerMissing as error:
        rows = [missing("control plane", "etcd", str(error))]
    emit(
        {"benchmark": "control-plane", "sets": sets},
        f"control plane, {sets} sets of 3 nodes",
        rows,
        as_json,
    )


def _measure(sets: int, seconds: float) -> list[Row]:
    from .simulated_agents import Simulation

    with etcd_members(1) as (_, (member,)):
        etcd, simulation = member.processes()[0], Simulation(member.url, sets)
        sizes = [*_full_read(simulation, etcd), _takeover_puts(simulation, member.url)]
        if not seconds:
            return sizes
        simulation.start()
        return [*_steady_state(simulation, etcd, seconds), *_recovery(simulation), *sizes]


def _cpu_s(process: "psutil.Process") -> float:
    return float(sum(process.cpu_times()[:2]))


def _full_read(simulation: "Simulation", etcd: "psutil.Process") -> list[Row]:
    """The costs of single requests, before any agent runs."""
    from shmcache.cluster.mirror import Mirror
    from shmcache.cluster.registry import Registry, own_keys
    from shmcache.limits import ETCD_TIMEOUT_S_MAX

    rows, client, memory = [], simulation.client, simulation.memories[0]
    for work, own in (("one poll", own_keys(memory)), ("one full read", [])):
        mirror = Mirror(client)
        registry = Registry.parse(mirror.request({}, {}, own, ETCD_TIMEOUT_S_MAX, 0))
        etcd_s, own_s, size = _cpu_s(etcd), time.process_time(), client.reply_bytes
        for _ in range(_READS):
            Registry.parse(mirror.request({}, {}, own, ETCD_TIMEOUT_S_MAX, 0), registry if own else None)
        rows += [
            Row(f"{work}: request and parsing", (time.process_time() - own_s) / _READS * 1e3, "ms of CPU"),
            Row(f"{work}: etcd", (_cpu_s(etcd) - etcd_s) / _READS * 1e3, "ms of CPU"),
            Row(f"{work}: reply", (client.reply_bytes - size) / _READS / 1e3, "KB"),
        ]
    size = len(json.dumps(memory.to_json(), separators=(",", ":")))
    return [*rows, Row("a node's state in its cluster region", size / 1e3, "KB")]


def _takeover_puts(simulation: "Simulation", url: str) -> Row:
    """A third of the sets send the transaction of a takeover at once, before any agent runs."""
    from shmcache.cluster.registry import own_keys

    from .simulated_agents import WAIT_S_MAX, CountingEtcd

    newest = simulation.client.swap({}, {}, WAIT_S_MAX).revision

    def put(memory: "Memory") -> None:
        state = {f"set/{memory.set}": memory.state.text}
        with contextlib.closing(CountingEtcd(url)) as client:
            client.swap(state, state, WAIT_S_MAX, since=newest, also=own_keys(memory))

    standbys = simulation.memories[1::9]
    with ThreadPoolExecutor(len(standbys)) as pool:
        began = time.monotonic()
        list(pool.map(put, standbys))
    return Row(
        "takeover transactions at once: until the last answer",
        time.monotonic() - began,
        "s",
        note=f"{len(standbys)} sets",
    )


def _steady_state(simulation: "Simulation", etcd: "psutil.Process", seconds: float) -> list[Row]:
    def totals() -> tuple[float, ...]:
        clients = [agent.client for agent in simulation.agents]
        requests, size = sum(one.requests for one in clients), sum(one.reply_bytes for one in clients)
        return _cpu_s(etcd) * 100, requests, size / 1e3, time.process_time() * 100

    before, began = totals(), time.monotonic()
    simulation.run_for(seconds)
    took_s = time.monotonic() - began
    cpu, requests, size, own = ((end - start) / took_s for start, end in zip(before, totals(), strict=True))
    failovers = sum(agent.memory.failovers for agent in simulation.agents if agent.view.is_primary)
    return [
        Row("steady state: etcd", cpu, "% of a core"),
        Row("steady state: requests", requests, "per s"),
        Row("steady state: replies", size, "KB/s"),
        Row("steady state: the simulation", own, "% of a core", note=f"{failovers} unprovoked failovers"),
    ]


def _recovery(simulation: "Simulation") -> list[Row]:
    """A set has its new primary in etcd when that node has seen its put succeed."""
    primaries = [agent for agent in simulation.agents if agent.view.is_primary][::3]
    epochs = {agent.memory.set: agent.memory.state.epoch for agent in primaries}
    simulation.kill(primaries)
    began = time.monotonic()
    affected = [agent for agent in simulation.agents if agent.memory.set in epochs]
    simulation.run_until("new primaries", lambda: sum(one.view.is_primary for one in affected) == len(epochs))
    stored_s, unaware = time.monotonic() - began, list(simulation.agents)

    def all_know() -> bool:
        while unaware:
            states = unaware[-1].memory.states()
            if any(states[name].epoch <= epoch for name, epoch in epochs.items()):
                return False
            unaware.pop()
        return True

    simulation.run_until("all agents to know the new primaries", all_know)
    note = f"{len(primaries)} primaries died at once"
    return [
        Row("recovery: all new primaries are in etcd", stored_s, "s", note=note),
        Row("recovery: all agents know them", time.monotonic() - began, "s"),
    ]
