"""redis-py's usual loops over each transport, through each kind of restart."""

import contextlib
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import shmcache
import shmcache.testing
from tests.support import preloaded
from tests.support.instance import RunningInstance, WaitTimeout, running_instance, wait_until

from .conftest import messages
from .loops import CHANNEL, Loop, all_loops


@contextlib.contextmanager
def running(client: shmcache.Client, *urls: str) -> Iterator[list[Loop]]:
    loops = [loop for url in urls for loop in all_loops(url)]
    for loop in loops:
        loop.start()
    try:
        wait_until(lambda: all(loop.is_subscribed or not loop.is_alive() for loop in loops), 60)
        yield loops
    finally:
        for loop in loops:
            loop.done.set()
        client.publish(CHANNEL, "stop")
        wait_until(lambda: not any(loop.is_alive() for loop in loops), 60)


def expect(loops: list[Loop], *wanted: Any) -> None:
    with contextlib.suppress(WaitTimeout):
        wait_until(lambda: all(len(loop.seen) >= len(wanted) for loop in loops), 60)
    assert not {loop.name: loop.seen for loop in loops if loop.seen != list(wanted)}
    for loop in loops:
        loop.seen.clear()


def expect_delivery(client: shmcache.Client, loops: list[Loop]) -> None:
    assert [client.publish(CHANNEL, number) for number in range(3)] == [len(loops)] * 3
    expect(loops, b"0", b"1", b"2")


def restart(instance: RunningInstance, kind: str) -> None:
    if kind == "rolling":
        command = [sys.executable, "-m", "shmcache.cli", "restart", instance.name, "--rolling"]
        assert preloaded.run(command, capture_output=True, timeout=120).returncode == 0
    else:
        instance.stop()
        instance.start(cold=kind == "cold")


@pytest.mark.slow
def test_every_loop_survives_every_restart() -> None:
    """Each gets one gap, and then all that is published. The publisher's first call succeeds, too."""
    with (
        running_instance(channels=True, ephemeral=False) as instance,
        shmcache.connect(instance.tcp, timeout=60) as client,
        running(client, instance.url, instance.tcp) as loops,
    ):
        expect_delivery(client, loops)
        for kind in ("rolling", "warm", "cold"):
            restart(instance, kind)
            expect(loops, "gap")
            expect_delivery(client, loops)


def test_every_loop_survives_a_reset_in_memory() -> None:
    with shmcache.connect("memory://loops") as client, running(client, "memory://loops") as loops:
        expect_delivery(client, loops)
        shmcache.testing.reset()
        expect_delivery(client, loops)


@pytest.mark.slow
def test_many_subscriptions_return_and_idle_clients_find_the_new_hub() -> None:
    names = [b"%d" % number for number in range(2_000)]
    with running_instance(channels=True) as instance, contextlib.ExitStack() as stack:
        local, remote = (
            stack.enter_context(shmcache.connect(url, timeout=30)) for url in (instance.url, instance.tcp)
        )
        idle, *readers = (stack.enter_context(client.pubsub(True)) for client in (remote, remote, local))
        idle.subscribe("before")
        assert remote.publish("nobody", 1) == 0
        for reader in readers:
            reader.subscribe(*names)
        restart(instance, "cold")
        idle.subscribe("after")
        for count, reader in enumerate(readers, 1):
            first = wait_until(reader.get_message)
            gaps = [first, *messages(reader, len(names) - 1, 30)]
            assert {(gap["type"], gap["channel"]) for gap in gaps} == {("missed", name) for name in names}
            assert remote.pubsub_numsub(*names) == [(name, count) for name in names]
