"""Makes running workers check their heaps, so that a leaked page is found before a restart would free it."""

import os
import signal

from tests.support.instance import wait_until

# The handler runs between two requests, below a frame that holds the worker's engine.
_HOOK = """
def audit(_number, frame):
    from shmcache._engine import Owner

    while not (owners := [one for one in frame.f_locals.values() if isinstance(one, Owner)]):
        frame = frame.f_back
    try:
        owners[0].verify()
        verdict = "sound"
    except Exception as error:
        verdict = str(error)
    with open(os.path.join(folder, "audit"), "w") as file:
        file.write(verdict)

if "shmcache.server" in sys.orig_argv:
    import signal
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGUSR2, audit))
"""


def add_hook(points):
    """Extend the `sitecustomize` of these `FailPoints`."""
    with (points.folder / "sitecustomize.py").open("a") as file:
        file.write(_HOOK)


def faults(node, points):
    """For each worker whose heap has an unreachable page or a corrupt tree, the engine's message."""
    path = points.folder / "audit"
    for shard in node.snapshot().shards:
        path.write_text("")
        os.kill(shard.owner_pid, signal.SIGUSR2)
        if (verdict := wait_until(path.read_text, what="the worker's audit")) != "sound":
            yield f"shard {shard.shard}: {verdict}"
