"""Commands on places as methods, with redis-py's names, arguments and results. Longitudes and latitudes are degrees; `unit` is m, km, ft or mi."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import Key, Value, flags
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class GeoMethods(Methods):
    """Geospatial indexes. They are stored as sorted sets."""

    __slots__ = ()

    def geoadd(
        self, name: Key, values: Sequence[Value], nx: bool = False, xx: bool = False, ch: bool = False, *, timeout: Timeout = None
    ) -> Result[int]:
        """Add positions from a flat list of longitude, latitude and member.

        Return the number of new members; with `ch`, moved members count too.
        """
        if nx and xx:
            raise DataError("geoadd: nx and xx are mutually exclusive")
        if len(values) % 3 != 0:
            raise DataError("geoadd needs values in groups of three: longitude, latitude, member")
        return self._run(("GEOADD", name, *flags(nx=nx, xx=xx, ch=ch), *values), timeout)

    def geodist(self, name: Key, place1: Value, place2: Value, unit: str | None = None, *, timeout: Timeout = None) -> Result[float | None]:
        """Return the distance in `unit` (metres by default), or None if a member is missing."""
        return self._run(("GEODIST", name, place1, place2, *(() if unit is None else (unit,))), timeout)

    def geohash(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[list[str | None]]:
        """Return a list of 11-character geohashes (str), with None for a missing member."""
        return self._run(("GEOHASH", name, *values), timeout)

    def geopos(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[list[tuple[float, float] | None]]:
        """Return a list of `(longitude, latitude)`, with None for a missing member."""
        return self._run(("GEOPOS", name, *values), timeout)

    def georadius(
        self, name: Key, longitude: float, latitude: float, radius: float, unit: str | None = None, withdist: bool = False,
        withcoord: bool = False, withhash: bool = False, count: int | None = None, sort: str | None = None, store: Key | None = None,
        store_dist: Key | None = None, any: bool = False, *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"store": int, "store_dist": int, "withdist": list[list[Any]], "withcoord": list[list[Any]], "withhash": list[list[Any]]}]:  # fmt: skip
        """Like `geosearch` by radius.

        With a key in `store` or `store_dist`, store the members and return their number.
        """
        options = _options(withdist, withcoord, withhash, count, sort, any) + _store(store, store_dist)
        return self._run(("GEORADIUS", name, longitude, latitude, radius, unit or "m", *options), timeout)

    def georadiusbymember(
        self, name: Key, member: Value, radius: float, unit: str | None = None, withdist: bool = False, withcoord: bool = False,
        withhash: bool = False, count: int | None = None, sort: str | None = None, store: Key | None = None,
        store_dist: Key | None = None, any: bool = False, *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"store": int, "store_dist": int, "withdist": list[list[Any]], "withcoord": list[list[Any]], "withhash": list[list[Any]]}]:  # fmt: skip
        """Like `georadius`, around a member."""
        options = _options(withdist, withcoord, withhash, count, sort, any) + _store(store, store_dist)
        return self._run(("GEORADIUSBYMEMBER", name, member, radius, unit or "m", *options), timeout)

    def geosearch(
        self, name: Key, member: Value | None = None, longitude: float | None = None, latitude: float | None = None, unit: str = "m",
        radius: float | None = None, width: float | None = None, height: float | None = None, sort: str | None = None,
        count: int | None = None, any: bool = False, withcoord: bool = False, withdist: bool = False, withhash: bool = False,
        *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"withdist": list[list[Any]], "withcoord": list[list[Any]], "withhash": list[list[Any]]}]:  # fmt: skip
        """Return the members within a radius or box around a member or position.

        With `withdist`, `withhash` or `withcoord`, each result is a list: member, distance in `unit`, score
        (int), `(longitude, latitude)`. `sort` is ASC or DESC, by distance. `count` limits the results to the
        nearest ones, or with `any` to the first ones found.
        """
        options = _options(withdist, withcoord, withhash, count, sort, any)
        return self._run(("GEOSEARCH", name, *_shape(member, longitude, latitude, unit, radius, width, height), *options), timeout)

    def geosearchstore(
        self, dest: Key, name: Key, member: Value | None = None, longitude: float | None = None, latitude: float | None = None,
        unit: str = "m", radius: float | None = None, width: float | None = None, height: float | None = None, sort: str | None = None,
        count: int | None = None, any: bool = False, storedist: bool = False, *, timeout: Timeout = None,
    ) -> Result[int]:  # fmt: skip
        """Store the result of `geosearch` in `dest` and return its size.

        With `storedist`, the scores are the distances.
        """
        options = [*_options(False, False, False, count, sort, any), *flags(storedist=storedist)]
        shape = _shape(member, longitude, latitude, unit, radius, width, height)
        return self._run(("GEOSEARCHSTORE", dest, name, *shape, *options), timeout)


def _shape(
    member: Value | None, longitude: float | None, latitude: float | None, unit: str, radius: float | None, width: float | None,
    height: float | None,
) -> list[Any]:  # fmt: skip
    shape: list[Any] = []
    if member is not None:
        shape += ("FROMMEMBER", member)
    if longitude is not None and latitude is not None:
        shape += ("FROMLONLAT", longitude, latitude)
    if len(shape) not in (2, 3):
        raise DataError("a search needs either member, or longitude and latitude")
    if (radius is None) == (width is None or height is None):
        raise DataError("a search needs either radius, or width and height")
    return [*shape, *(("BYBOX", width, height) if radius is None else ("BYRADIUS", radius)), unit]


def _options(withdist: bool, withcoord: bool, withhash: bool, count: int | None, sort: str | None, any: bool) -> list[Any]:
    if any and count is None:
        raise DataError("any=True needs a count")
    options: list[Any] = [] if sort is None else [sort]
    if count is not None:
        options += ("COUNT", count, *flags(any=any))
    return options + flags(withcoord=withcoord, withdist=withdist, withhash=withhash)


def _store(store: Key | None, store_dist: Key | None) -> list[Any]:
    if store is not None and store_dist is not None:
        raise DataError("store and store_dist are mutually exclusive")
    if store is not None:
        return ["STORE", store]
    return [] if store_dist is None else ["STOREDIST", store_dist]
