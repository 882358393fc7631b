"""Frames that go straight to a worker, as the Redis port sends them."""

from collections.abc import Sequence
from typing import Any

from shmcache import _engine
from shmcache.errors import ResponseError
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import SCHEME, Opening
from tests.support.instance import RunningInstance, wait_until

B, C, A = "{b}", "{c}", "{a}"
"""Keys of shards 0, 1 and 2 of three."""


def line_to(instance: RunningInstance, shard: int = 0) -> _engine.Line:
    endpoint = next(
        found for found in instance.snapshot().shards[shard].endpoints if found.startswith(SCHEME)
    )
    line: _engine.Line = wait_until(Opening(endpoint, waits=True).line)
    return line


def send(line: _engine.Line, commands: Sequence[Any], options: bytes = b"", flags: int = 0) -> None:
    flags |= frames.SCRIPTS if any(command[0] == "EVAL" for command in commands) else 0
    line.send(
        frames.pack_header(flags | (frames.OPTIONS if options else 0), 0),
        options + codec.encode_commands(commands),
    )


def receive(line: _engine.Line) -> Any:
    """The results, with codes in place of errors."""
    header, payload = wait_until(line.wait, 30)
    if frames.unpack_header(header).flags & frames.ERROR:
        return "refused"
    return [each.code if isinstance(each, ResponseError) else each for each in codec.decode_results(payload)]
