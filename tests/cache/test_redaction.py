"""Logs at INFO and above, and the texts of shmcache's errors, contain no key or argument."""

import hashlib
import logging
import threading

import pytest

import shmcache
from shmcache.errors import ShmcacheError
from tests.support.instance import wait_until

SECRET = "s3cret"


@pytest.fixture
def log(caplog):
    """Error trackers also send the arguments of a record."""
    caplog.set_level(logging.INFO, "shmcache")
    yield caplog
    assert SECRET not in repr([(vars(one), one.getMessage()) for one in caplog.get_records("call")])


def edit_and_call(cache):
    for version in (1, 2):

        @cache.memoize(key="account:{token}", version=version)
        def account(token):
            return 1

        account(SECRET)


def test_an_edited_function_is_named_without_its_arguments(local, prefix, log):
    edit_and_call(local)
    digest = hashlib.sha256(f"{prefix}account:{SECRET}".encode()).hexdigest()[:8]
    assert f"account(*), #{digest}" in log.text


def test_debug_shows_the_key(local, caplog):
    caplog.set_level(logging.DEBUG, "shmcache")
    edit_and_call(local)
    assert any("details" in text and SECRET in text for text in caplog.messages)


@pytest.mark.parametrize("background", [False, True])
@pytest.mark.parametrize("source", ["application", "reply"])
def test_a_failed_refresh_is_logged_without_its_text(local, log, background, source):
    def fails():
        if source == "reply":
            local.client.execute_command("SET", "k", "v", SECRET)
        raise LookupError(SECRET)

    local.get_or_compute(SECRET, lambda: "old", 0.001, stale=600, background=True)
    wait_until(lambda: local.get(SECRET) is None)
    assert local.get_or_compute(SECRET, fails, 1, stale=600, background=background) == "old"
    wait_until(lambda: "refresh failed" in log.text)
    assert "fails(*)" in log.text and (source == "reply" or f"LookupError at {__file__}:" in log.text)


class Unloadable:
    is_broken = True

    def __getstate__(self):
        return SECRET

    def __setstate__(self, state):
        if self.is_broken:
            raise ValueError(state)


class Unpicklable:
    def __reduce__(self):
        raise ValueError(SECRET)


@pytest.fixture
def signing(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, pickle=["k" * 32]) as cache:
        yield cache


def test_values_that_cannot_be_stored_or_read(signing, log, monkeypatch):
    class Local(Unloadable):
        pass

    signing.get_or_compute(SECRET, lambda: {SECRET: Local()})
    monkeypatch.setattr(Unloadable, "is_broken", False)
    signing.set(SECRET, Unloadable())
    monkeypatch.setattr(Unloadable, "is_broken", True)
    assert signing.get(SECRET) is None
    assert "not stored" in log.text and "cannot be read" in log.text


def second_holder(make):
    with make(), make():
        pass


def lost_lock(cache):
    with cache.lock(SECRET) as lock:
        cache.client.delete(lock.name)


def waits_too_long(cache):
    cache.client.execute_command("LEASE", cache._state.name(SECRET), "other", 60_000)
    cache.get_or_compute(SECRET, int, load_timeout=0.001)


class Token:
    def __repr__(self):
        return f"<{SECRET} at 0x12345678>"


CALLS = {
    "incr": lambda cache: (cache.set(SECRET, "text"), cache.incr(SECRET)),
    "view": lambda cache: (cache.set(SECRET, {}), cache.view(SECRET)),
    "no list": lambda cache: cache.get_many(SECRET),
    "swapped ttl": lambda cache: cache.set("k", 60, SECRET),
    "long tag": lambda cache: cache.set("k", 1, tags=[SECRET * 1000]),
    "reserved": lambda cache: (cache.set("k", 1, tags=[SECRET]), cache.get(f"tag:{SECRET}")),
    "needs pickle": lambda cache: cache.set("k", {SECRET: threading.Lock()}),
    "pickle fails": lambda cache: cache._made(pickle=["k" * 32]).set("k", Unpicklable()),
    "own key": lambda cache: cache.get_or_compute(SECRET, lambda: cache.get_or_compute(SECRET, int)),
    "timeout": waits_too_long,
    "no pattern": lambda cache: cache.get_or_compute_many([1, 2], list, key=SECRET),
    "wrong pattern": lambda cache: cache.get_or_compute_many([1], list, key=SECRET + "{name}"),
    "address": lambda cache: cache.get_or_compute_many([Token()], list),
    "address in memoize": lambda cache: cache.memoize(key="{token}")(lambda token: 1)(Token()),
    "lock": lambda cache: second_holder(lambda: cache.lock(SECRET, timeout=0)),
    "semaphore": lambda cache: second_holder(lambda: cache.semaphore(SECRET, 1, timeout=0)),
    "free lock": lambda cache: cache.lock(SECRET).release(),
    "lost lock": lost_lock,
    "pipeline": lambda cache: cache.client.pipeline().set(SECRET, "text").incr(SECRET).execute(),
    "channel": lambda cache: cache.client.pubsub().subscribe(SECRET + "\0"),
}


@pytest.mark.parametrize("call", CALLS)
def test_errors(local, log, call):
    with pytest.raises(ShmcacheError) as raised:
        CALLS[call](local)
    assert SECRET not in str(raised.value) + repr(raised.value)
