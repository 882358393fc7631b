"""Whether commands may be sent again after their reply was lost. No I/O."""

from collections.abc import Sequence

from .._engine import is_repeatable
from .commands import READ_ONLY, TABLE, Args, keys_in


def _keys(args: Args) -> set[bytes]:
    return {key if type(key) is bytes else str(key).encode() for key in keys_in(args)}


def _uses_all_keys(args: Args) -> bool:
    return args[0] in TABLE and "all_shards" in TABLE[args[0]].flags


def are_repeatable(commands: Sequence[Args]) -> bool:
    """Not if a read precedes a write of its key: after LRANGE and DEL, a second LRANGE would find nothing."""
    if not all(map(is_repeatable, commands)):
        return False
    read: set[bytes] = set()
    has_read_all = False
    for args in commands:
        if args[0] == "CHECKSTAMP":
            # If the first copy has written the watched key, the second one does nothing.
            continue
        if args[0] in READ_ONLY:
            read |= _keys(args)
            has_read_all |= _uses_all_keys(args)
        elif has_read_all or (read and (_uses_all_keys(args) or not read.isdisjoint(_keys(args)))):
            return False
    return True
