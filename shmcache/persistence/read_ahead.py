"""A thread that reads and decompresses blocks while their records are applied."""

import threading
from collections import deque
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Final, NamedTuple

_JOINED_BYTES: Final = 256 << 10
"""Smaller pieces are joined up to this size, because each one costs a switch between the threads."""


class Piece(NamedTuple):
    """Records, and where in which file their blocks are."""

    records: bytes
    name: str
    offset: int
    end: int


def joined(pieces: Iterator[Piece]) -> Iterator[Piece]:
    """The pieces of one file, in fewer and larger ones."""
    held: list[Piece] = []
    size = 0

    def take() -> Piece:
        piece = held[0]._replace(records=b"".join(each.records for each in held), end=held[-1].end)
        held.clear()
        return piece

    for piece in pieces:
        if held and size + len(piece.records) > _JOINED_BYTES:
            yield take()
        size = len(piece.records) + (size if held else 0)
        held.append(piece)
        del piece
        if size >= _JOINED_BYTES:
            yield take()
    if held:
        yield take()


def read_ahead(source: Generator[Piece], bytes_max: int) -> Generator[Piece]:
    """The same pieces from a thread, which pauses while `bytes_max` are waiting or in use."""
    ready: deque[Piece | BaseException | None] = deque()
    changed = threading.Condition()
    held_bytes, is_stopped = 0, False

    def put(item: Piece | BaseException | None) -> None:
        nonlocal held_bytes
        with changed:
            ready.append(item)
            held_bytes += len(item.records) if isinstance(item, Piece) else 0
            changed.notify()

    def run() -> None:
        try:
            with closing(source):
                while not is_stopped:
                    put(next(source))
                    with changed:
                        changed.wait_for(lambda: held_bytes < bytes_max or is_stopped)
        except StopIteration:
            put(None)
        except BaseException as error:
            put(error)

    thread = threading.Thread(target=run, name="read-ahead", daemon=True)
    thread.start()
    try:
        while True:
            with changed:
                changed.wait_for(lambda: ready)
                item = ready.popleft()
            if item is None:
                return
            if isinstance(item, BaseException):
                raise item
            size = len(item.records)
            yield item
            del item
            with changed:
                held_bytes -= size
                # Each wake-up lets the thread read several pieces.
                if held_bytes <= bytes_max // 2:
                    changed.notify()
    finally:
        with changed:
            is_stopped = True
            changed.notify()
        thread.join()
