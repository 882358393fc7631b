"""The table of an instance's processes: a kind is one row."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ...config import Config
from ...limits import (
    AGENT_STOP_S_MAX,
    GATEWAY_STOP_S_MAX,
    READERS_STOP_S_MAX,
    ROUTER_STOP_S_MAX,
    WORKER_STOP_S_MAX,
)
from ..common.settings import Settings
from .joining import agent_settings
from .plan import (
    Plan,
    gateway_settings,
    hub_settings,
    keeper_settings,
    metrics_settings,
    needs_hub,
    needs_keeper,
    needs_relay,
    relay_settings,
    router_settings,
    worker_settings,
)


@dataclass(frozen=True, kw_only=True)
class Kind:
    """Processes that do the same."""

    role: str
    module: str
    """Its `main(settings, stop)` is the process. Supervisors of other releases start it by this name: see PROCESS_INTERFACE."""
    settings: Callable[[Config, Plan], Sequence[Settings]]
    """One for each process; none where the configuration wants none. Raises ConfigError."""
    begins: Callable[[Config], bool] = lambda _: True
    """Whether they are there from the start on; else when somebody asks for them. Raises ConfigError."""
    is_numbered: bool = False
    stop_turn: int
    """At a stop those of the lowest turn end first."""
    stop_s_max: float
    """After so long one is killed."""


WORKER = Kind(
    role="worker", module="shmcache.server.worker", is_numbered=True, stop_turn=1, stop_s_max=WORKER_STOP_S_MAX,
    settings=lambda config, plan: [worker_settings(config, plan, shard) for shard in range(plan.workers)],
)  # fmt: skip
ROUTER = Kind(
    role="router", module="shmcache.server.router", stop_turn=0, stop_s_max=ROUTER_STOP_S_MAX,
    settings=lambda config, plan: [router_settings(config, plan)],
)  # fmt: skip
RELAY = Kind(
    role="relay", module="shmcache.server.relay", stop_turn=0, stop_s_max=READERS_STOP_S_MAX,
    settings=lambda config, plan: [relay_settings(config, plan)],
    begins=lambda config: needs_relay(config) or config.replication.replicas > 0,
)  # fmt: skip
# Hub and keeper end last: they read what happens to the keys until then.
HUB = Kind(
    role="hub", module="shmcache.server.hub", stop_turn=2, stop_s_max=READERS_STOP_S_MAX,
    settings=lambda config, plan: [hub_settings(config, plan)] if needs_hub(config) else [],
)  # fmt: skip
KEEPER = Kind(
    role="keeper", module="shmcache.server.keeper", stop_turn=2, stop_s_max=READERS_STOP_S_MAX,
    settings=lambda config, plan: [keeper_settings(config, plan)], begins=needs_keeper,
)  # fmt: skip
GATEWAY = Kind(
    role="gateway", module="shmcache.server.gateway.process", is_numbered=True, stop_turn=0, stop_s_max=GATEWAY_STOP_S_MAX, settings=gateway_settings
)
METRICS = Kind(role="metrics", module="shmcache.server.metrics", stop_turn=0, stop_s_max=ROUTER_STOP_S_MAX, settings=metrics_settings)

# The agent ends first: it hands the node's role over while all others still serve.
AGENT = Kind(role="agent", module="shmcache.server.agent", stop_turn=-1, stop_s_max=AGENT_STOP_S_MAX, settings=agent_settings)

KINDS = (WORKER, ROUTER, RELAY, AGENT, HUB, KEEPER, GATEWAY, METRICS)
"""In the order in which they begin, and are replaced in a rolling restart."""
