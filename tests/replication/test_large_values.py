"""Values of many megabytes on their way to a replica: in pieces, so that each answer shows that the upstream lives, and none takes long."""

import os
from dataclasses import replace

import pytest

import shmcache
from shmcache.errors import ResponseError
from shmcache.limits import COPY_BYTES_MAX, FETCH_KEPT_S, PIECE_BYTES_MAX, PUBLISHED_BYTES_MAX
from shmcache.replication.copying import Copy, CopyPool
from shmcache.replication.frames import Frame
from shmcache.replication.messages import SyncSlice, decode
from shmcache.replication.pieces import Pieces, piece
from shmcache.replication.receiving.window import Window
from shmcache.replication.shipping import Fetches, OwnLogs
from tests.replication.links import new_context
from tests.replication.pairs import primary, replica, status, wait_equal

LARGE = os.urandom(PUBLISHED_BYTES_MAX + 12345)


def test_pieces_that_get_lost_or_come_twice() -> None:
    """Each byte counts once, and another answer in between begins anew."""
    records, pieces = LARGE[: 3 * PIECE_BYTES_MAX + 1], Pieces()
    first = piece(records, 0)
    assert pieces.take(first, "a") is None
    assert pieces.take(piece(records, PIECE_BYTES_MAX), "a") is None
    assert pieces.take(piece(records, PIECE_BYTES_MAX), "a") is None
    assert pieces.size == 2 * PIECE_BYTES_MAX
    assert pieces.take(piece(records, pieces.size), "b") is None
    assert pieces.size == 0
    found = None
    while found is None:
        found = pieces.take(piece(records, pieces.size), "b")
    assert found == records


@pytest.mark.slow
def test_a_copy_in_pieces() -> None:
    """No answer is longer than a piece; the window hands the slice on when it is whole."""
    with primary(memory="256MB") as one, shmcache.connect(one.url) as client:
        for n in range(9):
            client.set(f"large{n}", LARGE)
        copy, window = Copy(OwnLogs(one.snapshot()), CopyPool(new_context()), 0), Window()
        answers, ready, busy = 0, [], 0
        while not (ready and ready[-1].done):
            for number in window.wants(0.0, 1.0):
                try:
                    found = decode(SyncSlice, copy.slice(number, window.start(number), window.next))
                except ResponseError as error:
                    assert error.code in ("BUSY", "DONE")
                    busy += 1
                    window.again(number)
                    continue
                assert len(found.records) <= PIECE_BYTES_MAX
                answers += 1
                if (pieces := window.collect(number, found)) is not None:
                    ready += window.offer(number, replace(found, records=b"".join(pieces)))
        assert answers >= 9 * len(LARGE) // PIECE_BYTES_MAX
        assert sum(len(each.records) for each in ready) > 9 * len(LARGE)
        assert sum(len(kept["records"]) for kept in copy._kept.values()) <= COPY_BYTES_MAX + len(LARGE) + PIECE_BYTES_MAX


def test_a_gap_in_pieces() -> None:
    """What is fetched is read once, and forgotten when nobody asks any more."""
    with primary(memory="256MB") as one:
        logs = OwnLogs(one.snapshot())
        position = logs.tailer(0, "test", None).position
        with shmcache.connect(one.url) as client:
            client.set("large", LARGE)
        fetches, pieces, found = Fetches(logs, new_context()), Pieces(), None
        while found is None:
            answer = fetches.fetch(0, position, 1, pieces.size, 1, 1)
            frame = Frame(*answer.frame)
            assert len(frame.records) <= PIECE_BYTES_MAX
            found = pieces.take(replace(answer, records=frame.records), frame.to_position)
        assert LARGE in found
        assert fetches._kept
        fetches.review(1e12 + FETCH_KEPT_S)
        assert not fetches._kept


@pytest.mark.slow
@pytest.mark.parametrize("compress", [False, True])
def test_large_values_arrive(compress: bool) -> None:
    """By a copy, and while they are written."""
    with primary(memory="256MB", compress=compress) as one, shmcache.connect(one.url) as client:
        client.set("before", LARGE)
        with replica(one, memory="256MB") as two:
            for n in range(3):
                client.set(f"live{n}", LARGE)
                client.set(f"small{n}", n)
            wait_equal(one, two)
            link = status(two)["links"][0]
            assert (link["copies"], link["last_error"]) == (1, "")
            with shmcache.connect(two.url) as reader:
                assert reader.get("live2") == reader.get("before") == LARGE
