"""Decides whether a test has failed only because something took too long."""

import asyncio
import queue
import re
import threading
import traceback
import urllib.error

import pytest
import zmq

from shmcache.errors import NotReplicated

_OTHER_CLASSES = (queue.Empty, threading.BrokenBarrierError, zmq.Again, NotReplicated)
"""Timeouts that have no such word in the name of their class or of a base class."""
_CLIENT_TEXT = re.compile(r"within [\d.]+ m?s\b|\bin time\b|timed out|no reply arrived")
"""Unavailable, OutcomeUnknown and the Redis port's errors show only by their text that a deadline passed."""
_ASSERTED_WAIT = re.compile(r"assert (time\.monotonic\(\) < \w+|[\w.]+\.(wait|poll)\(\w+\))(,|$)")
_ASSERTED_DURATION = re.compile(r"assert time\.monotonic\(\) - \w+ < [\w.]+( [-+*/] [\w.]+)?(,|$)")
"""Only an upper bound, as in `assert_duration`."""
_INTERRUPTIONS = (asyncio.CancelledError, BlockingIOError, GeneratorExit, StopIteration)
"""A client may be handling one of these when it raises its timeout."""


def _is_timeout(error: object) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(has_only_timeouts, error.exceptions))
    if isinstance(error, _OTHER_CLASSES) or any("Timeout" in one.__name__ for one in type(error).__mro__):
        return True
    if isinstance(error, pytest.fail.Exception):
        return "from pytest-timeout" in str(error)
    if isinstance(error, AssertionError):
        frames = traceback.extract_tb(error.__traceback__, limit=-1)
        return any(
            one.match(frame.line or "") for frame in frames for one in (_ASSERTED_WAIT, _ASSERTED_DURATION)
        )
    if isinstance(error, urllib.error.URLError):
        return _is_timeout(error.reason)
    if type(error).__module__ in ("shmcache.errors", "redis.exceptions") and _CLIENT_TEXT.search(str(error)):
        return True
    return isinstance(error, Exception) and _is_timeout(error.__cause__)


def has_only_timeouts(error: BaseException) -> bool:
    """The earlier exceptions count too: a clean-up that times out must not hide the failure before it."""
    chain = [error]
    while (earlier := chain[-1].__context__) is not None and earlier not in chain:
        chain.append(earlier)
    return _is_timeout(error) and all(isinstance(one, _INTERRUPTIONS) or _is_timeout(one) for one in chain)
