"""Helpers for tests of writes that wait for room."""

import contextlib
from itertools import count

from shmcache.protocol.wire import codec, control, frames
from tests.support.instance import wait_until
from tests.support.signals import stopped
from tests.support.units import line_to

MB = 1 << 20
PATIENCE_S = 60
_numbers = count(1)


class Sender:
    """A line to a worker, with several frames in flight."""

    def __init__(self, instance, shard=0, options=None):
        self._line, self._replies = line_to(instance, shard), {}
        self._options = codec.encode_options(options) if options else b""

    def send(self, *commands, flags=0, deadline_us=0):
        number = next(_numbers)
        flags |= frames.SCRIPTS | (frames.OPTIONS if self._options else 0)
        header = frames.pack_header(flags | frames.HOST_CLOCK, 0, 0, number, deadline_us)
        self._line.send(header, self._options + codec.encode_commands(commands))
        return number

    def reply(self, number):
        """The results, or the error of the whole frame."""
        while number not in self._replies:
            header, payload = wait_until(self._line.wait, PATIENCE_S)
            decode = codec.decode_error if header[1] & frames.ERROR else codec.decode_results
            self._replies[frames.request_id_of(header)] = decode(payload)
        return self._replies.pop(number)

    def run(self, *commands, flags=0):
        return self.reply(self.send(*commands, flags=flags))


def stats(instance, shard=0):
    return control.call(instance.snapshot().shards[shard].endpoints[0], "stats", {}, PATIENCE_S)


def total(instance, name):
    return sum(stats(instance, shard)[name] for shard in range(instance.options["workers"]))


@contextlib.contextmanager
def waiting(instance, *commands, for_pid=None, **header):
    """A frame that waits to borrow, because a process is stopped. Gives its sender and its number."""
    sender = Sender(instance)
    with stopped(for_pid or instance.pid):
        number = sender.send(*commands, **header)
        wait_until(lambda: stats(instance)["waiting_writes"], PATIENCE_S, "the write waits")
        yield sender, number
