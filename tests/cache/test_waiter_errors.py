"""A waiter gets an instance of the load's exception class, or else runs the load itself."""

import dataclasses
import json
import pickle
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pydantic
import pytest
import requests
from werkzeug.exceptions import NotFound

from shmcache.cache.encoding.values import Codec
from shmcache.cache.failures import Failure
from shmcache.errors import LoadFailed
from tests.cache.test_loads import Gate
from tests.support.instance import wait_until


class HttpError(Exception):
    __slots__ = ("status",)

    def __init__(self, status, *, detail):
        super().__init__(f"{status}: {detail}")
        self.status, self.detail = status, detail


def test_waiters_of_every_process_can_catch_the_original_class(make):
    first, other = make(), make()
    with ThreadPoolExecutor(4) as threads:
        loader = threads.submit(first.get_or_compute, "k", gate := Gate(HttpError(404, detail="no user")))
        assert gate.entered.wait(30)
        waiters = [threads.submit(cache.get_or_compute, "k", gate) for cache in (first, other, other)]
        wait_until(lambda: first.stats()["waits"] + other.stats()["waits"] == 3, 30)
        gate.open.set()
    errors = [waiter.exception() for waiter in waiters]
    assert loader.exception() is gate.result and isinstance(errors[0], LoadFailed)
    for error in errors:
        assert isinstance(error, HttpError)
        assert (error.status, error.detail, error.args) == (404, "no user", ("404: no user",))


def validation_error():
    return raised_by(pydantic.TypeAdapter(int).validate_python, "many")


def interrupt():
    def handler(number, frame):
        raise TimeoutError

    earlier = signal.signal(signal.SIGUSR1, handler)
    try:
        return raised_by(signal.raise_signal, signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, earlier)


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


@pytest.mark.slow_after_first
@pytest.mark.parametrize("make_error", [validation_error, interrupt, RecursionError, Unprintable])
def test_otherwise_each_waiter_runs_the_load(make, make_error):
    def fails(*_):
        raise validation_error()

    first, other, third = make(), make(), make()
    with ThreadPoolExecutor(5) as threads:
        loader = threads.submit(first.get_or_compute, "k", gate := Gate(make_error()))
        assert gate.entered.wait(30)
        waiters = [threads.submit(cache.get_or_compute, "k", fails) for cache in (first, other, other)]
        waiters.append(threads.submit(third.get_or_compute_many, ["k", "j"], fails_for_k, key="{:s}"))
        wait_until(lambda: sum(cache.stats()["waits"] for cache in (first, other, third)) == 4, 30)
        gate.open.set()
    assert loader.exception() is gate.result
    assert [type(waiter.exception()) for waiter in waiters] == [pydantic.ValidationError] * 4
    assert first.get_or_compute("k", lambda: 1) == 1


def fails_for_k(keys):
    if "k" in keys:
        raise validation_error()
    return keys


def test_a_remembered_failure_has_the_original_class(make):
    first, other = make(), make()
    first.get_or_compute("k", lambda: "old", 0.001, stale=600, background=True)
    wait_until(lambda: first.get("k") is None)

    def fails():
        raise HttpError(404, detail="no user")

    def error_of_other():
        # A failed refresh is remembered for a second, and `stale=0` does not take the old value.
        first.get_or_compute("k", fails, stale=600, background=True)
        with pytest.raises((HttpError, LoadFailed)) as raised:
            other.get_or_compute("k", fails)
        return isinstance(raised.value, LoadFailed) and raised.value

    error = wait_until(error_of_other, 30)
    assert isinstance(error, HttpError) and (error.kind, error.text) == ("HttpError", "404: no user")


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int


def raised_by(function, *args):
    try:
        function(*args)
    except Exception as error:
        return error


def response_404():
    response = requests.Response()
    response.status_code = 404
    return response


def carried(error, codec):
    failure = Failure.of(error)
    return Failure.received(failure.described, failure.detail(codec, 1), codec).exception()


@pytest.mark.parametrize(
    ("error", "read"),
    [
        (NotFound("no user"), lambda error: (error.code, error.get_response().data)),
        (raised_by(open, "/no/such/file"), lambda error: (error.errno, error.filename, error.filename2)),
        (raised_by(json.loads, "{"), lambda error: (error.pos, error.msg)),
        (raised_by(b"\xff".decode), lambda error: (error.object, error.start, error.reason)),
        (raised_by(compile, "1 +", "file", "eval"), lambda error: (error.text, error.lineno)),
        (raised_by(getattr, threading.Lock(), "nothing"), lambda error: error.args),
        (raised_by(response_404().raise_for_status), lambda error: error.response.status_code),
        (ExceptionGroup("two", [KeyError(1)]), lambda error: repr(error.exceptions)),
        (Frozen(7), lambda error: error.code),
    ],
    ids=lambda value: type(value).__name__,
)
def test_arguments_and_attributes_are_carried(error, read):
    rebuilt = carried(error, Codec((b"secret",)))
    for found in (rebuilt, pickle.loads(pickle.dumps(rebuilt)), carried(rebuilt, Codec((b"secret",)))):
        assert isinstance(found, type(error)) and isinstance(found, LoadFailed)
        assert read(found) == read(error)
        assert str(found) == f"the load failed: {type(error).__name__}: {error}"


def test_a_signal_during_the_rebuild_is_not_lost():
    class Interrupting(Exception):
        def __init_subclass__(cls):
            signal.raise_signal(signal.SIGUSR1)

    def handler(number, frame):
        raise TimeoutError

    earlier = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(TimeoutError):
            Failure.of(Interrupting()).exception()
    finally:
        signal.signal(signal.SIGUSR1, earlier)


class Final(Exception):
    def __init_subclass__(cls):
        raise TypeError("no subclasses")


class Finalized(Exception):
    def __del__(self):
        """It might close what the original has opened."""


@pytest.mark.parametrize(
    "error",
    [
        StopIteration(),
        Final(),
        Finalized(),
        KeyError("x" * 20_000),
        KeyError(threading.Lock()),
        raised_by(response_404().raise_for_status),
        type("Unknown", (Exception,), {})(),
    ],
    ids=lambda error: type(error).__name__,
)
def test_what_cannot_be_rebuilt(error):
    assert carried(error, Codec(())) is None


@pytest.mark.parametrize("where", [("this", "s"), ("builtins", "SystemExit"), ("subprocess", "Popen")])
def test_only_loaded_exception_classes_are_used(where):
    detail = (codec := Codec(())).encode(b"", [*where, (), {}])
    assert Failure.received("Error: text", detail, codec).exception() is None
    assert "this" not in sys.modules
