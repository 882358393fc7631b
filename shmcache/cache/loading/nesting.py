"""Which thread or task runs each load, so that no caller waits for a load that it holds up itself. No I/O."""

from contextvars import ContextVar
from dataclasses import dataclass
from threading import get_ident
from typing import Any

from ...client.transport.turns import running_asyncio
from ...protocol import forks

Runner = tuple[int, Any]
"""A thread's id, and its running asyncio task or None."""


def current_runner() -> Runner:
    asyncio = running_asyncio()
    return get_ident(), asyncio and asyncio.current_task()


@dataclass(eq=False, slots=True)
class Load:
    url: str | None
    fingerprint: bytes | None
    names: set[bytes]
    runner: Runner
    function: object


enclosing: ContextVar[tuple[Load, ...]] = ContextVar("shmcache loading", default=())
"""The loads that have called the running code or started its task, the innermost last."""
asking_tasks: dict[bytes, tuple[int, int]] = {}
"""By holder, the ids of the thread and the task of each asyncio caller that has a lease or waits for one."""
running_loads: set[Load] = set()
"""Those of all threads. A task keeps the record of the load that has started it, also after its end."""
# A pool of processes that a load has started outlives that load.
forks.after_fork(lambda: enclosing.set(()))
forks.after_fork(asking_tasks.clear)
forks.after_fork(running_loads.clear)


def is_loading(function: object) -> bool:
    return any(load.function is function for load in running_loads.copy())


def blocks_a_load() -> bool:
    """Whether a blocking wait may stop another caller's load. Any other load may depend on that one."""
    thread, task = current_runner()
    # A load in a thread without an event loop may need this one, as through `async_to_sync`.
    if task and any(load.runner[0] != thread and not load.runner[1] for load in running_loads.copy()):
        return True
    return any(one[0] == thread and one[1] != id(task) for one in asking_tasks.copy().values())


def may_wait(load: Load, *, blocks: bool, is_repeated: bool) -> bool:
    """Whether a thread or task that `load` has started is to wait for its end.

    Python does not record who waits for a thread. So another thread first runs the load again. It waits only
    if that load `is_repeated` already, which bounds the repetitions.
    """
    (thread, task), (load_thread, load_task) = current_runner(), load.runner
    if thread != load_thread:
        return is_repeated
    if blocks or load_task is None or load_task.get_loop() is not task.get_loop():
        return False
    graphs = [running_asyncio().capture_call_graph(task, limit=0)]
    while graphs:
        if (graph := graphs.pop()).future is load_task:
            return False
        graphs += graph.awaited_by
    return True
