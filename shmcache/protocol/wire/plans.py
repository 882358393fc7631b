"""Plan tags: a request says which slot map its client used to split the work.

A command over all shards that was split for two shards misses one of three, without any error. So the
router compares the tag with the map that is valid now, and refuses a stale request with `REPLAN`
(engine/net/src/router/checks.rs).

The tag takes the place of the epoch in the request's header:

    31       24 23     17 16          15        0
    |   0xff   |  epoch  | forwarded |  shards  |

`shards` is `SlotTable.code`. `epoch` is 0 outside a cluster. Otherwise it is 1 + the replica set's epoch
modulo 127, and routers refuse the request in any other epoch. With an epoch, 0 shards mean that the request
fits every slot map.
"""

from typing import Final

_MARK: Final = 0xFF << 24
_FORWARDED: Final = 1 << 16
_EPOCH_AT: Final = 17
_EPOCHS: Final = 127


def plan_tag(shards: int, *, forwarded: bool) -> int:
    """`forwarded`: the shards are those of a primary that the instance forwards writes to."""
    return _MARK | (_FORWARDED if forwarded else 0) | shards


def with_epoch(tag: int, epoch: int) -> int:
    """`tag` may be 0."""
    return _MARK | tag | (1 + epoch % _EPOCHS) << _EPOCH_AT
