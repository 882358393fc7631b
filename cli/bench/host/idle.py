"""The CPU time and wake-ups of instances without requests."""

import contextlib
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import psutil

from ..common.results import Row
from ..common.temporary import instance, replica_of, snapshot_of
from ..common.timing import cpu_time_ns

SETTLE_S = 7.0
"""Workers are dormant after 5 s."""
SECONDS = 20.0
_WORKER_MEMORY_BYTES: Final = 16 << 20


def run(workers: int, folder: Path | None) -> list[Row]:
    options: dict[str, Any] = {
        "workers": workers,
        "memory": workers * _WORKER_MEMORY_BYTES,
        "log_size": "1MB",
    }
    with contextlib.ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=folder))
        variants: dict[str, dict[str, Any]] = {
            "plain": {},
            "aof": {"aof": "everysec", "data_dir": data},
            "primary": {"listen": "tcp://127.0.0.1:0", "relay_listen": "tcp://127.0.0.1:0"},
        }
        names = {
            label: stack.enter_context(instance(label=f"-{label}", **options, **more))
            for label, more in variants.items()
        }
        names["replica"] = stack.enter_context(replica_of(names["primary"], **options))
        time.sleep(SETTLE_S)
        before = {label: _usage(name) for label, name in names.items()}
        time.sleep(SECONDS)
        return [_row(label, workers, before[label], _usage(name)) for label, name in names.items()]


def role_of(child: psutil.Process) -> str:
    return " ".join(child.cmdline()).partition(": ")[2].partition(" ")[0]


_Usage = tuple[float, Counter[str], Counter[str]]


def _usage(name: str) -> _Usage:
    """The time, and by role the nanoseconds on a core and the wake-ups of all threads."""
    supervisor = psutil.Process(snapshot_of(name).supervisor_pid)
    ns: Counter[str] = Counter()
    wakeups: Counter[str] = Counter()
    for process in (supervisor, *supervisor.children()):
        role = "supervisor" if process is supervisor else role_of(process)
        ns[role] += cpu_time_ns(process.pid)
        for thread in process.threads():
            wakeups[role] += psutil.Process(thread.id).num_ctx_switches().voluntary
    return time.monotonic(), ns, wakeups


def _row(label: str, workers: int, before: _Usage, after: _Usage) -> Row:
    seconds, ns, wakeups = after[0] - before[0], after[1] - before[1], after[2] - before[2]
    roles = [
        f"{role} {used / 1e7 / seconds:.2f} % ({wakeups[role] / seconds:.0f}/s)"
        for role, used in ns.most_common()
    ]
    work, target = f"idle, {workers} workers, {label}", "<= 2" * (label == "plain")
    return Row(work, ns.total() / 1e7 / seconds, "% of a core", target, note=", ".join(roles))
