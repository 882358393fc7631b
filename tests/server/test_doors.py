"""What a worker hears at its doors, without the worker."""

import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shmcache import _engine
from shmcache.config import load
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import Opening, line_endpoint
from shmcache.server.supervisor.plan import make_plan, worker_settings
from shmcache.server.worker.listener import Doors
from tests.engine.regions import regions

LONG_MS = 20_000


@pytest.fixture
def doors(tmp_path: Path) -> Iterator[Doors]:
    settings = worker_settings(load({}), make_plan(load({}), {0}, tmp_path, -1, 1), 0)
    with regions() as shard:
        made = Doors(shard.create(), settings, None)
        made.bind()
        yield made
        made.close()


def test_a_bell_that_is_heard_in_passing_ends_the_wait(doors: Doors) -> None:
    bell, ringer = os.pipe()
    heard = []
    doors.watch(bell, lambda: heard.append(os.read(bell, 1)))
    try:
        for _ in range(10):
            # What the new sockets have to tell.
            assert doors.next(2, _engine.LINES_ANSWER) is None
        time.sleep(0.01)
        os.write(ringer, b"1")
        began = time.monotonic()
        # The first look finds it: who called may have replies to send because of it, and must not sleep on them.
        assert doors.next(LONG_MS, _engine.LINES_ANSWER) is None
        assert heard == [b"1"]
        assert time.monotonic() - began < LONG_MS / 2000
    finally:
        os.close(bell)
        os.close(ringer)


@pytest.mark.slow
def test_a_dormant_engine_looks_for_the_path_before_it_serves(doors: Doors, tmp_path: Path) -> None:
    """The path is the persistence region's: a write may have to wait for the disk by then."""
    opening = Opening(line_endpoint(f"ipc://{tmp_path}/default.w0.sock"), waits=False)
    while (line := opening.line()) is None:
        doors.next(1, _engine.LINES_ANSWER)

    def write() -> None:
        (tmp_path / "awaited").touch()
        line.send(frames.pack_header(frames.CONTROL), codec.encode_control("apply", {"records": b""}))

    doors.stay_until(str(tmp_path / "awaited"))
    timer = threading.Timer(8.5, write)
    timer.start()
    while doors.is_staying:
        doors.next(LONG_MS, _engine.LINES_ANSWER)
    timer.join()
    assert doors.served == 0


@pytest.mark.slow
def test_after_a_long_wait_the_caller_renews_the_mode_first(doors: Doors, tmp_path: Path) -> None:
    """The disk may have failed meanwhile, or a replica may have gone."""
    opening = Opening(line_endpoint(f"ipc://{tmp_path}/default.w0.sock"), waits=False)
    while (line := opening.line()) is None:
        doors.next(1, _engine.LINES_ANSWER)
    request = frames.pack_header(frames.CONTROL), codec.encode_control("apply", {"records": b""})
    is_sent = threading.Event()
    timer = threading.Timer(2, lambda: (is_sent.set(), line.send(*request)))
    timer.start()
    while not is_sent.is_set():
        doors.next(LONG_MS, _engine.LINES_ANSWER)
    timer.join()
    assert doors.served == 0
    assert doors.next(LONG_MS, _engine.LINES_PASS) is not None


def test_the_engine_knows_the_call_that_comes_with_every_replicated_write(doors: Doors, tmp_path: Path) -> None:
    opening = Opening(line_endpoint(f"ipc://{tmp_path}/default.w0.sock"), waits=False)
    while (line := opening.line()) is None:
        doors.next(1, _engine.LINES_ANSWER)
    line.send(frames.pack_header(frames.CONTROL, request_id=7), codec.encode_control("apply", {"records": b""}))
    while (answer := line.take()) is None:
        assert doors.next(1, _engine.LINES_ANSWER) is None
    head, payload = answer
    assert frames.unpack_header(head).request_id == 7
    assert codec.decode_results(payload) == [{"effective": 0}]


@pytest.mark.parametrize("timeout_ms", [0, 200, 4000, 1 << 31])
def test_the_engine_answers_the_wait_call_of_clients(doors: Doors, tmp_path: Path, timeout_ms: int) -> None:
    opening = Opening(line_endpoint(f"ipc://{tmp_path}/default.w0.sock"), waits=False)
    while (line := opening.line()) is None:
        doors.next(1, _engine.LINES_ANSWER)
    call = codec.encode_control("wait", {"replicas": 1, "timeout_ms": timeout_ms})
    line.send(frames.pack_header(frames.CONTROL, request_id=7), call)
    while (answer := line.take()) is None:
        assert doors.next(1, _engine.LINES_ANSWER) is None
    assert codec.decode_results(answer[1]) == [0]


def test_the_router_has_a_line_when_there_are_no_more(doors: Doors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else clients on the host could shut out all others."""
    monkeypatch.setattr(doors, "_lines_max", 0)
    client, router = (Opening(line_endpoint(f"ipc://{tmp_path}/default.w0.sock"), waits=False, is_router=is_router) for is_router in (False, True))
    for _ in range(10):
        doors.next(1, _engine.LINES_ANSWER)
    with pytest.raises(ConnectionResetError):
        client.line()
    client.close()
    assert router.line() is not None
