"""Sampled accesses of a real instance, and the hot keys that come of them."""

import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator

import pytest
import redis

import shmcache
from shmcache._engine import Sampler
from shmcache.errors import Unavailable
from shmcache.observation.curve import Curve
from shmcache.observation.hot_keys import HotKeys
from shmcache.observation.samples import await_sampling, open_samplers
from shmcache.protocol.shm.directory import Directory
from tests.support import preloaded
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend

STATS = [sys.executable, "-m", "shmcache.cli", "stats"]


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, resp="127.0.0.1:0") as running:
        yield running


@pytest.fixture(scope="module")
def client(instance: RunningInstance) -> Iterator[shmcache.Client]:
    with shmcache.connect(instance.url) as connected:
        yield connected


def samplers_of(instance: RunningInstance) -> list[Sampler]:
    return open_samplers(Directory.open(instance.name))


def watching(instance: RunningInstance) -> HotKeys:
    keys = HotKeys(instance.name, 600)
    await_sampling(instance.name, keys.poll, 30)
    return keys


def hottest(keys: HotKeys, work: Callable[[], object], samples: int) -> dict[bytes, dict]:
    def step() -> bool:
        work()
        keys.poll()
        return sum(row["samples"] for row in keys.top(100)) >= samples

    wait_until(step, 60, "enough samples")
    return {row["name"]: row for row in keys.top(100)}


def stats(*words: str, work: Callable[[], object] | None = None) -> tuple[int, str, str]:
    with preloaded.Popen([*STATS, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        if work:
            wait_until(lambda: [work() for _ in range(200)] and process.poll() is not None, 60, "the end")
        out, error = process.communicate(timeout=60)
    return process.returncode, out, error


def test_each_access_counts_once_by_every_way(instance: RunningInstance, client: shmcache.Client):
    """An idle instance draws all accesses. Two observers and a curve see them at once."""
    with (
        shmcache.connect(instance.tcp) as remote,
        redis.Redis("127.0.0.1", instance.resp_port, 3) as resp,
        shmcache.Cache(instance.url) as cache,
    ):
        client.mset(dict.fromkeys(["get", "a", "b", "router"], 1))
        resp.set("gateway", 1)
        cache["cache"] = 1
        for name in ("hget", "hmget"):
            client.hset(name, mapping=dict.fromkeys(range(1000), 1))
        client.rpush("push", *range(2000))
        observers, curve, samplers = [watching(instance), watching(instance)], Curve(instance.name), samplers_of(instance)
        await_sampling(instance.name, curve.poll, 30)

        def draws_all() -> bool:
            client.mget("a", "b")
            return [sample[2] for each in samplers for sample in (each.draws() or [[]])[0]] == [1, 1]

        wait_until(draws_all, 60, "the full rate")
        for keys in observers:
            keys.poll()
            keys.clear()
        for _ in range(4):
            client.get("get"), client.mget("a", "b"), remote.get("router"), resp.get("gateway"), cache.get("cache")
            client.hget("hget", 1), client.hmget("hmget", [1, 2]), client.incr("incr"), client.get("absent")
            client.mset({"{a}1": 1, "{b}1": 1})
            for observer in (*observers, curve):
                observer.poll()
        client.pipeline(transaction=False).rpush("push", 1).rpush("push", 1).rpush("push", 1).rpush("push", 1).execute()
    for keys in observers:
        keys.poll()
        rows = {"absent" if row["missing"] else row["name"].decode(): row for row in keys.top(20)}
        reads, writes = ["get", "a", "b", "router", "gateway", "cache", "hget", "hmget", "absent"], ["incr", "{a}1", "{b}1", "push"]
        found = {name: (row["samples"], row["write_share"]) for name, row in rows.items()}
        assert found == dict.fromkeys(reads, (4, 0)) | dict.fromkeys(writes, (4, 1))
        assert rows["gateway"]["database"] == 3
    assert curve.result()["sampled_reads"] > 0


@pytest.mark.parametrize("command", ["GET", "INCR"])
def test_a_loop_does_not_alias(instance: RunningInstance, client: shmcache.Client, command: str):
    """All keys of a loop are drawn alike."""
    names = [f"{{b}}:{number}" for number in range(8)]
    client.mset(dict.fromkeys(names, 1))
    sampler, drawn = samplers_of(instance)[0], []

    def step() -> bool:
        caller = client if command == "GET" else client.pipeline(transaction=False)
        for name in names * 128:
            getattr(caller, command.lower())(name)
        if caller is not client:
            caller.execute()
        drawn.extend(key for key, _, weight, _ in (sampler.draws() or [[]])[0] if weight > 1)
        return len(drawn) > 1500

    wait_until(step, 60, "enough samples")
    assert [drawn.count(key) / len(drawn) for key in set(drawn)] == pytest.approx([1 / 8] * 8, abs=0.05)


def test_trace_has_sizes_deadlines_and_deletions(instance: RunningInstance, client: shmcache.Client):
    """Repeated hits of one key do not flood it."""
    sampler = samplers_of(instance)[0]
    wait_until(lambda: sampler.trace(0), 30, "sampling")
    client.get("{b}t")
    client.set("{b}t", bytes(96), ex=60)
    client.mget(["{b}t"] * 100)
    client.delete("{b}t")
    client.pipeline(transaction=True).get("{b}t").set("{b}t", bytes(8)).execute()
    expected = [(False, 0, 0), (True, 120, 60_000), (True, 0, 0), (False, 0, 0), (True, 24, 0)]
    assert [sample[1:] for sample in sampler.trace(0)[0]] == expected


def test_trace_has_every_write_of_its_keys_and_no_other(instance: RunningInstance, client: shmcache.Client):
    """Also those that a transaction makes over its own. No command is drawn, and half of the keys are traced."""
    samplers = samplers_of(instance)
    wait_until(lambda: not any(each.info()["sampling"] for each in samplers), 30, "earlier requests run out")
    wait_until(lambda: all([each.trace(1) for each in samplers]), 30, "sampling")
    writes = Counter()
    for name in (f"{{b}}w{number}" for number in range(60)):
        client.set(name, 1), client.incr(name), client.expire(name, 60), client.mset({name: 2})
        client.pipeline(transaction=True).delete(name).hset(name, "f", 1).hset(name, "g", 1).execute()
        writes.update(key for each in samplers for key, is_write, *_ in each.trace(1)[0] if is_write)
    assert set(writes.values()) == {7}
    assert max(writes) < 1 << 63


def test_names_stay_text(instance: RunningInstance, client: shmcache.Client):
    name = b"\x1b[2J[red]\xff"
    client.set(name, 1)
    _, out, _ = stats("hot", instance.name, "--seconds", "0.5", work=lambda: client.get(name))
    assert out.splitlines()[2].startswith("100.0 %")
    assert out.endswith("  \\x1b[2J[red]\\xff\n")
    _, out, _ = stats("hot", instance.name, "--seconds", "0.5", "--json", work=lambda: client.get(name))
    assert [key["name_hex"] for key in json.loads(out)["keys"]] == [name.hex()]


def test_curve_of_data_that_fit(instance: RunningInstance, client: shmcache.Client):
    client.set("there", 1)
    words = ("memory", instance.name, "--curve", "1s", "--timeout", "30")
    code, out, _ = stats(*words, "--json", work=lambda: client.mget(["there"] * 3 + [str(random.random())]))
    assert code == 0, out
    assert [point["high"] for point in json.loads(out)["points"]] == pytest.approx([0.75] * 5, abs=0.01)


def test_no_curve_without_reads(instance: RunningInstance):
    assert Curve(instance.name).result()["reason"].startswith("there were only 0 reads")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", [("hot", "--seconds", "nan"), ("memory", "--curve", "10")], ids=" ".join)
def test_bad_duration(instance: RunningInstance, words: tuple[str, ...]):
    code, _, error = stats(*words, instance.name)
    assert code == 2
    assert words[1] in error


@pytest.mark.slow
def test_sampling_ends_when_its_observer_is_killed():
    """A stopped worker does not begin it."""
    with running_instance(workers=1) as instance:
        (sampler,) = samplers_of(instance)
        with subprocess.Popen([*STATS, "hot", instance.name, "--seconds", "60"]) as process:
            try:
                wait_until(lambda: sampler.info()["sampling"], 60, "sampling")
            finally:
                process.kill()
        wait_until(lambda: not sampler.info()["sampling"], 30, "its end")
        suspend(instance.worker_pid())
        try:
            code, _, error = stats("hot", instance.name, "--timeout", "0.1")
        finally:
            os.kill(instance.worker_pid(), signal.SIGCONT)
        assert (code, error.count("\n")) == (2, 1)
        assert "does not sample" in error


@pytest.mark.slow
def test_observers_survive_garbage_and_restarts():
    with running_instance(workers=1) as instance:
        keys, curve = watching(instance), Curve(instance.name)
        await_sampling(instance.name, curve.poll, 30)

        def spoil() -> None:
            with open(f"/dev/shm{instance.snapshot().shards[0].hints_name}", "r+b") as hints:
                rings_bytes = 2 * (64 + 16 * 16384)
                hints.seek(-rings_bytes, os.SEEK_END)
                hints.write(random.Random(1).randbytes(rings_bytes))
            curve.poll(), curve.result(), keys.poll(), keys.top(20), keys.clear()

        for event in (lambda: instance.wait_healed(0, instance.kill_worker()), lambda: (instance.stop(), instance.start())):
            spoil()
            event()
            with shmcache.connect(instance.url) as client:
                client.set("key", 1)
                assert list(hottest(keys, lambda: client.mget(["key"] * 100), 10)) == [b"key"]
        with pytest.raises(Unavailable, match="was stopped"):
            curve.poll()
