"""Plan tags: a request says which slot map its client used to split the work.

A command over all shards that was split for two shards misses one of three, without any error. So the
router compares the tag with the map that is valid now, and refuses a stale request with `REPLAN`.

The tag takes the place of the epoch in the request's header, which no release checks:

    31       24 23     17 16          15        0
    |   0xff   |    0    | forwarded |  shards  |
"""

from typing import Final

_MARK: Final = 0xFF << 24
_FORWARDED: Final = 1 << 16
_SHARDS: Final = _FORWARDED - 1
MARK_AT: Final = slice(7, 8)
MARK_BYTE: Final = b"\xff"
"""A packed header with a tag has this byte at `MARK_AT`."""


def plan_tag(shards: int, *, forwarded: bool) -> int:
    """`forwarded`: the shards are those of a primary that the instance forwards writes to."""
    return _MARK | (_FORWARDED if forwarded else 0) | shards


def is_current(tag: int, shards: int, *, forwarded: bool, is_direct: bool) -> bool:
    """Whether a request may be executed by `shards` shards, here or, if `forwarded`, at the primary.

    With 0 shards the primary is not known yet, and its own router decides. A request that is not direct
    was forwarded by a replica, which has checked the role.
    """
    if not shards:
        return True
    return tag == plan_tag(shards, forwarded=forwarded) if is_direct else tag & _SHARDS == shards
