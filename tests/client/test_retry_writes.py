"""What a client repeats when the outcome of a request is unknown."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

import shmcache
from shmcache.client.lock import Lock
from shmcache.client.requests import administration
from shmcache.client.requests.batches import Batch, batch_request
from shmcache.client.requests.options import RequestOptions
from shmcache.errors import CacheTimeout, ConfigError, OutcomeUnknown, Unavailable
from tests.support.instance import running_instance, wait_until


@pytest.mark.slow
def test_a_set_is_not_repeated_after_a_crash():
    def send(client, key):
        pipe = client.with_options(ack=0).pipeline(transaction=False).set(key, 1)
        return pipe.execute_command("EVAL_RO", "while true do end", 0).execute()

    def by_thread(key):
        with shmcache.connect(instance.url, retry_writes=False, timeout=30) as client:
            send(client, key)

    async def by_task(key):
        async with shmcache.aio.connect(instance.url, retry_writes=False, timeout=30) as client:
            await send(client, key)

    with (
        running_instance(workers=1, script_time="30s") as instance,
        shmcache.connect(instance.url) as other,
        ThreadPoolExecutor() as pool,
    ):
        for key, run in ("a", by_thread), ("b", lambda key: asyncio.run(by_task(key))):
            call = pool.submit(run, key)
            wait_until(lambda key=key: other.get(key))
            instance.wait_healed(0, instance.kill_worker())
            assert type(call.exception()) is OutcomeUnknown


@pytest.mark.parametrize("retry_writes", [False, True])
def test_reads_are_always_repeated(retry_writes, monkeypatch):
    options = RequestOptions(retry_writes=retry_writes)
    for command, expected in (("GET", "k"), True), (("DEL", "k"), retry_writes), (("INCR", "k"), False):
        assert batch_request(Batch(0, 0, [command], []), options, 0, is_forwarded=True).repeatable is expected
    monkeypatch.setattr(administration, "exchange", lambda route, requests, deadline: requests)
    with shmcache.connect("memory://") as client:
        for command, expected in (
            ("CONFIG get save", True),
            ("LASTSAVE", True),
            ("CONFIG SET a b", retry_writes),
        ):
            steps = administration.administration_steps(client._route, command.split(), None, retry_writes)
            assert next(steps).repeatable is expected


def test_the_option_is_a_bool():
    with pytest.raises(ConfigError, match="retry_writes"):
        shmcache.connect("memory://", retry_writes="false")


@pytest.mark.parametrize("has_run", [False, True])
def test_a_lock_finds_out_what_became_of_its_change(has_run, monkeypatch):
    execute = shmcache.Pipeline.execute

    def lose_reply(pipe, **options):
        monkeypatch.setattr(shmcache.Pipeline, "execute", execute)
        if has_run:
            execute(pipe, **options)
        return [OutcomeUnknown("lost")] * 2

    def crash_in(change, *arguments):
        monkeypatch.setattr(shmcache.Pipeline, "execute", lose_reply)
        return change(*arguments)

    with shmcache.connect(f"memory://retries-{has_run}") as client:
        (lock := client.lock("lock", timeout=1000)).acquire()
        assert crash_in(lock.extend, 1000) and 1000 < client.ttl("lock") <= 2000
        crash_in(lock.release)
        assert not lock.locked()
    with shmcache.connect(f"memory://retries-{has_run}", retry_writes=False) as client:
        (lock := client.lock("lock")).acquire()
        with pytest.raises(OutcomeUnknown):
            crash_in(lock.release)
        assert client.delete("lock") == (not has_run)


@pytest.mark.parametrize("failure", [Unavailable("down"), CacheTimeout("late")])
def test_a_lock_that_cannot_find_out_does_not_invite_a_second_extension(failure, monkeypatch):
    with shmcache.connect("memory://retries-down") as client:
        (lock := client.lock(str(failure), timeout=1000)).acquire()
        found = client.get_stamped(lock.name)
        monkeypatch.setattr(shmcache.Client, "get_stamped", Mock(side_effect=[found, failure]))
        monkeypatch.setattr(shmcache.Pipeline, "execute", Mock(return_value=[OutcomeUnknown("lost")] * 2))
        with pytest.raises(OutcomeUnknown):
            lock.extend(1000)


def test_an_acquire_that_may_have_run_is_not_reported_as_not_executed():
    client = Mock(timeout=60)
    client._without_replicas.return_value = client
    client.set.side_effect = OutcomeUnknown("lost"), Unavailable("no primary")
    client.get_stamped.side_effect = Unavailable("no primary")
    with pytest.raises(OutcomeUnknown):
        Lock(client, "lock").acquire()
