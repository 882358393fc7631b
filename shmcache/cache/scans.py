"""A scan of the keys that have a cache's prefix and match a pattern."""

import re

from .._engine import is_packed_key
from ..errors import DataError, Unavailable
from ..limits import CACHE_SCAN_KEYS, CACHE_SCAN_RESTARTS_MAX
from .arguments import key_bytes
from .drivers import Driver
from .encoding.keys import PACKED_START
from .encoding.reserved import LENGTHS, LOCK
from .outages.marks import escaped


class Scan:
    """In a cluster it starts again after a failover of any set, because a cursor belongs to one node.

    The client's SCAN follows slots that move, but repeats their keys, so a scan that `counts` restarts.
    """

    def __init__(
        self, driver: Driver, *options: str, pattern: str | bytes = "*", counts: bool = False
    ) -> None:
        """`pattern`: a Redis glob for the keys without their prefix. Raises DataError."""
        if not isinstance(pattern, str | bytes):
            raise DataError(f'a pattern must be str or bytes, such as "user:*", not {type(pattern).__name__}')
        self._driver, self._counts, self._pattern = driver, counts, key_bytes(pattern)
        self.common_start = driver.state.prefix + re.split(rb"[\\*?\[]", self._pattern)[0]
        """All names that match begin with it."""
        self.pattern = escaped(driver.state.prefix) + self._pattern
        self.spares_packed = self._pattern != b"*"
        """The bytes of a tuple or UUID would match a pattern by chance."""
        self._options = ("MATCH", self.pattern, "COUNT", CACHE_SCAN_KEYS, *options)
        self._cursor = self._restarts = 0
        self._marks: dict[object, object] = {}
        self.is_done = False

    @property
    def is_at_start(self) -> bool:
        return not self._cursor

    def exceptions(self, clears: bool) -> list[str | bytes | int]:
        """The options of PEERDEL that spare locks, what `step` omits, and tags unless it `clears`."""
        starts = {LOCK: LENGTHS[LOCK], b"*:" + LOCK: LENGTHS[LOCK]} | ({} if clears else LENGTHS)
        starts |= {PACKED_START: 0} if self.spares_packed else {}
        prefix = escaped(self._driver.state.prefix)
        return [
            word for start, length in starts.items() for word in ("EXCEPT", prefix + start + b"*", length)
        ]

    async def step(self) -> list[bytes]:
        """The next keys. Raises Unavailable after too many new starts."""
        if self.is_at_start:
            await self._driver.open_all()
            self._marks = self._driver.node()
        cursor, names = await self._driver.call("SCAN", self._cursor, *self._options)
        if all(self._marks.setdefault(name, mark) == mark for name, mark in self._present_marks().items()):
            self._cursor, self.is_done = cursor, not cursor
            at = len(self._driver.state.prefix)
            return [name for name in names if not (self.spares_packed and is_packed_key(name[at:]))]
        self._cursor, self._restarts = 0, self._restarts + 1
        if self._restarts > CACHE_SCAN_RESTARTS_MAX:
            raise Unavailable(
                f"a scan of the cache's keys was interrupted by {self._restarts} failovers or slot moves"
            )
        return []

    def _present_marks(self) -> dict[object, object]:
        """What must not change during the scan."""
        marks, sets = self._driver.node(), self._driver.client._sets
        marks["is", "sharded"] = sets is not None
        if self._counts and sets is not None:
            marks["owners", "version"] = sets.layout.owners.version
            marks.update({("served", name): served for name, served in sets.layout.served.copy().items()})
        return marks
