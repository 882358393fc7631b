"""Servers and clients for each kind of connection, and a runner for many cases at once."""

import asyncio
import contextlib
import itertools
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.client.requests.options import RequestOptions
from shmcache.errors import CacheTimeout, Unavailable
from tests.client.faults.proxy import Proxy
from tests.client.faults.writes import FORMS, Write, WriteLog
from tests.support.instance import CheckFailed, WaitTimeout, running_instance
from tests.support.tiers import scaled
from tests.support.timeouts import has_only_timeouts

TCP_KINDS = ("threads-plain", "asyncio-plain", "threads-curve", "asyncio-curve")
KINDS = (*TCP_KINDS, "threads-shm", "asyncio-shm")
TIMEOUT_S = 60
CONCURRENT_CASES_MAX = 16
"""With many more, handshakes would exceed their time limit on a busy machine."""


class Caller:
    """A client that any thread can call. With asyncio, concurrent calls are tasks of one running loop."""

    def __init__(self, kind, url, *, retry_writes=True, ack=None, **options):
        """Unlike `connect`, the constructors leave the handshake to the first call."""
        requests = RequestOptions(ack, ack and TIMEOUT_S / 2, retry_writes=retry_writes)
        options = {"timeout": TIMEOUT_S, "options": requests} | options
        self._loop = None
        if kind.startswith("threads"):
            self._client = shmcache.Client(url, **options)
            return
        self._client = shmcache.aio.Client(url, **options)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def call(self, function):
        async def awaited():
            return await function(self._client)

        if self._loop is None:
            return function(self._client)
        return asyncio.run_coroutine_threadsafe(awaited(), self._loop).result()

    def time_out(self, *command):
        """Sends a command that cannot get a reply, and returns the class of its error."""
        with pytest.raises((CacheTimeout, Unavailable)) as raised:
            self.call(lambda client: client.execute_command(*command, timeout=0.2))
        return raised.type

    def warm_up(self):
        """Connects, so that the next call takes the native path. Earlier writes have ended afterwards."""
        self.call(lambda client: client.set("{a}", 1))
        self.call(lambda client: client.set("{b}", 1))

    def close(self):
        self.call(lambda client: client.close())
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()


class Server:
    """An instance, its write log, and a client that no fault of the proxy reaches."""

    def __init__(self, instance, credentials):
        self.instance, self._credentials = instance, credentials
        self.tcp = instance.tcp
        self.admin = shmcache.connect(instance.url, timeout=TIMEOUT_S)
        self.log = WriteLog(instance)

    def write(self, name):
        return Write(name, self.admin, self.log)

    def caller(self, kind, url=None, **options):
        url = url or (self.tcp if kind in TCP_KINDS else self.instance.url)
        return contextlib.closing(Caller(kind, url, **self._credentials, **options))

    @contextlib.contextmanager
    def proxied(self, kind, buffer_bytes=None, **options):
        with (
            contextlib.closing(Proxy(self.tcp, buffer_bytes=buffer_bytes)) as proxy,
            self.caller(kind, proxy.url, **options) as caller,
        ):
            yield proxy, caller

    def close(self):
        self.log.close()
        self.admin.close()


@contextlib.contextmanager
def running_servers(keys, data_dir=None, **config):
    """Yields the server of each kind: one instance requires CURVE, and another serves the other kinds."""
    with contextlib.ExitStack() as stack:

        def start(name, credentials, **own):
            own |= {"data_dir": data_dir / name} if data_dir else {}
            instance = stack.enter_context(running_instance(log_level="warning", **config, **own))
            return stack.enter_context(contextlib.closing(Server(instance, credentials)))

        plain = start("plain", {"curve": "off"})
        curve = start("curve", keys.of_client(), curve="on", **keys.of_server)
        yield {kind: curve if kind.endswith("curve") else plain for kind in KINDS}


def instances_of(servers):
    return {server.instance for server in servers.values()}


def with_forms(cases):
    """Adds the name of a write to each case: the forms take turns, or with `--long` each case gets all."""
    pairs = scaled(zip, itertools.product)(cases, scaled(itertools.cycle(FORMS), FORMS))
    return [(*case, name) for case, name in pairs]


def check_all(check, cases):
    """Most cases only wait, so they run concurrently. Reports every case that fails."""
    cases = [case if isinstance(case, tuple) else (case,) for case in cases]
    with ThreadPoolExecutor(CONCURRENT_CASES_MAX) as pool:
        futures = [pool.submit(check, *case) for case in cases]
    failed = [(case, error) for case, one in zip(cases, futures, strict=True) if (error := one.exception())]
    if failed:
        lines = [
            f"{case}: {traceback.format_exception_only(error)[0].splitlines()[0]}" for case, error in failed
        ]
        kind = WaitTimeout if all(has_only_timeouts(error) for _, error in failed) else CheckFailed
        raise kind("\n".join([f"{len(failed)} of {len(cases)} cases failed", *lines])) from failed[0][1]
