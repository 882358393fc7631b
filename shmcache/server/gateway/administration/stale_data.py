"""CONFIG replica-serve-stale-data. The replication region keeps it for all gateways."""

from typing import TYPE_CHECKING, Any, Final

from ....errors import ResponseError
from ....protocol.scripts import RUN_SCRIPTS
from ....protocol.shm.replication import ReplicationRegion, Word
from ....protocol.subcommands import SUBCOMMANDS
from ..arguments import word
from ..rows import Row

if TYPE_CHECKING:
    from ..gateway import Gateway

OPTIONS: Final = ("replica-serve-stale-data", "slave-serve-stale-data")
_DOWN: Final = "Link with MASTER is down and replica-serve-stale-data is set to 'no'."


def current(gateway: "Gateway") -> dict[str, str]:
    """As CONFIG GET shows them."""
    return dict.fromkeys(OPTIONS, "no" if gateway.route.word(Word.REFUSES_STALE) else "yes")


async def change(gateway: "Gateway", value: str) -> None:
    """Raises ShmcacheError."""
    if value != current(gateway)[OPTIONS[0]]:
        await gateway.administration.start("relay")
        ReplicationRegion.open(gateway.instance, writable=True).store(Word.REFUSES_STALE, value == "no")


def refusal(commands: list[tuple[Row, list[Any]]], *, forwards_writes: bool) -> ResponseError | None:
    """While the link is down. A write gets READONLY instead, as in Redis, or is forwarded."""
    for row, args in commands:
        part = SUBCOMMANDS[row.name].get(word(args[1])) if row.name in SUBCOMMANDS and args[1:] else None
        may_read = row.name in RUN_SCRIPTS and not forwards_writes
        if may_read or {"stale", "write"}.isdisjoint((part or row).flags):
            return ResponseError("MASTERDOWN", _DOWN)
    return None
