"""Rows with times, zones and UUIDs come back exactly, and corrupt fields never make an impossible object."""

import itertools
import pickle
import sys
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
import pytest

from shmcache.cache.encoding.packing import pack, unpack

ZONES = [None, UTC, ZoneInfo("Europe/Berlin"), timezone(timedelta(0), "named")]


def marked(code, *fields):
    return msgpack.packb([msgpack.ExtType(code, b""), *fields])


def test_each_row_keeps_its_zone_and_fold():
    zones = ZONES + [timezone(timedelta(hours=hours)) for hours in range(-12, 13)]
    cases = itertools.product([datetime.min, datetime(2024, 2, 29, 1, 2, 3, 4), datetime.max], zones, [0, 1])
    moments = [at.replace(tzinfo=zone, fold=fold) for at, zone, fold in cases]
    rows = [(at, at.timetz(), {"day": at.date()}, ()) for at in moments]
    assert repr(unpack(pack(rows))) == repr(rows)


def test_a_uuid_has_all_its_state():
    assert pickle.dumps(unpack(pack(uuid := UUID(int=2**127 + 5)))) == pickle.dumps(uuid)
    with pytest.raises(ValueError, match="16 bytes"):
        unpack(marked(106, b"short"))


def test_times_are_checked_as_their_constructors_check_them():
    def outcome(make, *args, **kwargs):
        try:
            return repr(make(*args, **kwargs))
        except ValueError, TypeError:
            return None

    for day in itertools.product([0, 1900, 2000, 2023, 2024, 10_000], range(14), [0, *range(28, 33), 257]):
        assert outcome(unpack, marked(109, 0, *day, 0, 0, 0, 0, None)) == outcome(datetime, *day)
    edges = [1, 2], [-1, 23, 24], [59, 60], [59, 60, "1"], [999_999, 10**6], [None, 5]
    for fold, *clock in itertools.product(*edges):
        assert outcome(unpack, marked(108, fold, *clock)) == outcome(time, *clock, fold=fold)
    assert outcome(unpack, marked(109, b"\x07\xe8\x02\xff" + bytes(6))) is None


def test_sql_rows_are_decoded_without_python_calls():
    data = pack([(1, Decimal("9.99"), datetime(2024, 1, 1, tzinfo=zone), date.min) for zone in ZONES])
    files = []
    sys.setprofile(lambda frame, *_: files.append(frame.f_code.co_filename))
    try:
        unpack(data)
    finally:
        sys.setprofile(None)
    assert pack.__code__.co_filename not in files
