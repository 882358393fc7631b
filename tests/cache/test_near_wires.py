"""The near cache on another host, behind a wire that loses, delays and is cut."""

import logging
import multiprocessing
import threading
import time

import pytest

import shmcache
from shmcache.limits import NEAR_STALE_S_MAX
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.tiers import scaled

KEYS = range(8)


def read_forever(url, seen_at, near_hits):
    """Note when the last read began that returned each version. Each key has a thread, so a slow read hides nothing."""
    logging.disable(logging.WARNING)
    cache = shmcache.Cache(url, near=100, curve="off", timeout=1)

    def read(key):
        while True:
            began = time.monotonic()
            if (version := cache.get(key)) is not None:
                seen_at[version] = began
            time.sleep(0.01)

    for key in KEYS:
        threading.Thread(target=read, args=(key,), daemon=True).start()
    while True:
        near_hits.value = cache.stats()["near_hits"]
        time.sleep(0.01)


@pytest.fixture(scope="module")
def network():
    with hosts(2, wire="user") as pair, pair[0].running_instance(channels=True) as instance:
        yield pair, instance


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "fault",
    [
        "both",
        {"loss": 0.3, "delay_ms": 300, "jitter_ms": 100, "duplicate": 0.1, "reorder": 0.1},
        *(
            pytest.param(fault, marks=pytest.mark.slow)
            for fault in scaled(
                ("ab", "ba", {"delay_ms": 700}),
                ("ab", "ba", {"loss": 0.1}, {"delay_ms": 100}, {"delay_ms": 700}, {"delay_ms": 2000}),
            )
        ),
    ],
    ids=str,
)
def test_no_read_is_staler_than_promised(network, fault):
    pair, instance = network
    wire, context = pair.wire(), multiprocessing.get_context("spawn")
    seen_at, near_hits = context.RawArray("d", 2 * len(KEYS)), context.RawValue("q")

    def wait_for_hits():
        enough = near_hits.value + 10 * len(KEYS)
        wait_until(lambda: near_hits.value > enough, 60, "near hits")

    with shmcache.Cache(instance.url) as writer:
        writer.set_many({key: key for key in KEYS})
        reader = pair[1].process(read_forever, instance.tcp, seen_at, near_hits)
        try:
            wait_for_hits()
            if isinstance(fault, str):
                wire.partition(fault)
            else:
                wire.set(**fault)
            replaced_at = []
            for key in KEYS:
                writer.set(key, len(KEYS) + key)
                replaced_at.append(time.monotonic())
                time.sleep(0.05)
            time.sleep(NEAR_STALE_S_MAX)
            wire.heal()
            wait_until(lambda: all(seen_at[len(KEYS) :]), 60, "the new values")
            wait_for_hits()
        finally:
            wire.heal()
            reader.kill()
    stale_s = max(seen_at[key] - replaced_at[key] for key in KEYS)
    print(f"{fault}: stale for {stale_s:.3f} s")
    assert stale_s < NEAR_STALE_S_MAX
