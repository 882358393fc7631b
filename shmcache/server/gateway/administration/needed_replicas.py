"""CONFIG min-replicas-to-write and min-replicas-max-lag: writes are refused while too few replicas are close. The relay sees to it, as it knows them."""

import contextlib
from typing import Any, Final

from ....errors import InstanceNotFound, LayoutMismatch
from ....protocol.shm.replication import ReplicationRegion
from .. import asking

COUNT, LAG = "min-replicas-to-write", "min-replicas-max-lag"
_ALIASES: Final = {"min-slaves-to-write": COUNT, "min-slaves-max-lag": LAG}
OPTIONS: Final = (COUNT, LAG, *_ALIASES)
_LAG_S: Final = 10
"""Of Redis: for an instance that has no relay yet."""


def current(gateway: Any) -> dict[str, str]:
    """As CONFIG GET shows them."""
    count, lag_s = 0, gateway.options.get(LAG, _LAG_S)
    with contextlib.suppress(InstanceNotFound, LayoutMismatch):
        region = ReplicationRegion.open(gateway.instance)
        if found := region.replicas_needed():
            count, lag_s = found[0], found[1] // 1000
        region.close()
    shown = {COUNT: str(count), LAG: str(lag_s)}
    return shown | {alias: shown[name] for alias, name in _ALIASES.items()}


async def change(gateway: Any, wanted: dict[str, int]) -> None:
    """Carry out CONFIG SET of some of these options. Raises ShmcacheError."""
    after = current(gateway) | {_ALIASES.get(name, name): value for name, value in wanted.items()}
    count, lag_s = int(after[COUNT]), int(after[LAG])
    if not count and not asking.is_there(gateway, "relay"):
        # It is remembered until there is one.
        gateway.options[LAG] = str(lag_s)
        return
    silence_ms = lag_s * 1000
    # Its successors are to know it, too.
    await gateway.administration.start("relay", min_replicas=count, min_replicas_silence_ms=silence_ms)
    await asking.call_process(gateway, "relay", "need_replicas", replicas=count, silence_ms=silence_ms)
