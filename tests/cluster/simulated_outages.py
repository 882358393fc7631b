"""Liveness in the simulation: under a fault that lasts, writes resume within the documented time."""

from tests.cluster.simulation import STEP, Violation

LASTING_MS = 12_000
PAUSE_MS_MAX = 3_500 / 0.9
"""On a clock that is 10 % slow."""


def _others(world, node):
    return [name for name in (*world.nodes, "etcd", "clients") if name != node.name]


def dies(world, node):
    world.restart(node, LASTING_MS, loses=world.random.choice(("nothing", "memory", "disk")))


def stops(world, node):
    world.restart(node, LASTING_MS, loses="memory", is_graceful=True)


def fills_disk(world, node):
    world.full_until[node.name] = world.t + LASTING_MS


def is_isolated(world, node):
    world.cut([node.name], _others(world, node), LASTING_MS)


def drops_incoming(world, node):
    world.cut(_others(world, node), [node.name], LASTING_MS, both_ways=False)


def drops_outgoing(world, node):
    world.cut([node.name], _others(world, node), LASTING_MS, both_ways=False)


def loses_one_link(world, node):
    other = world.random.choice(_others(world, node)[:-1])
    world.cut(*world.random.sample([[node.name], [other]], 2), LASTING_MS, both_ways=False)


def etcd_is_down(world, _):
    world.etcd_down_until = world.t + LASTING_MS


def etcd_is_unheard(world, _):
    world.unheard_until = world.t + LASTING_MS


def etcd_refuses_puts(world, node):
    world.refuses_until = world.t + LASTING_MS
    world.random.choice((world.fault_planned, lambda: world.pause(node, 2_000)))()


OUTAGES = (
    dies,
    stops,
    fills_disk,
    is_isolated,
    drops_incoming,
    drops_outgoing,
    loses_one_link,
    etcd_is_down,
    etcd_is_unheard,
    etcd_refuses_puts,
)


def survive_outage(world, outages=OUTAGES):
    """In a set of at least two nodes. Raises Violation."""
    world.is_punctual = True
    for node in world.nodes.values():
        node.effects_left = 0
    world.run(8_000 + STEP * world.random.randrange(50))
    world.run_until_healthy(90_000)
    outage, node = world.random.choice(outages), world.random.choice([world.primary, world.any_node()])
    role = "the primary" if node is world.primary else "a replica"
    outage(world, node)
    served_at = world.t
    for _ in range(LASTING_MS // STEP):
        world.step()
        names = (writer.name for writer in world.writers())
        if any(world.reaches("clients", name) and world.reaches(name, "clients") for name in names):
            served_at = world.t
        elif world.t - served_at > PAUSE_MS_MAX:
            raise Violation(f"liveness: no write since {served_at} ms after {outage.__name__} at {role}")
