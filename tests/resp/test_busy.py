"""What others are told while a script runs for long, and how it is ended: as Redis does from `busy-reply-threshold` on."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import redis

from tests.support.instance import RunningInstance, running_instance, wait_until

FOREVER = "while true do end"


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, resp="127.0.0.1:0", script_time=60_000) as found:
        yield found


@pytest.fixture
def client(instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=instance.resp_port, single_connection_client=True) as found:
        found.config_set("busy-reply-threshold", 10)
        yield found


def is_busy(client: redis.Redis) -> bool:
    try:
        client.ping()
    except redis.ResponseError as error:
        assert str(error).startswith("BUSY") or "is busy running a script" in str(error)
        return True
    return False


@contextmanager
def running(instance: RunningInstance, client: redis.Redis, *command: str) -> Iterator[None]:
    """Another client's script, until it is ended."""
    ended: list[str] = []

    def run() -> None:
        with redis.Redis(port=instance.resp_port) as other, pytest.raises(redis.ResponseError) as caught:
            other.execute_command(*command)
        ended.append(str(caught.value))

    thread = threading.Thread(target=run)
    thread.start()
    wait_until(lambda: is_busy(client), 30, "others are told")
    yield
    thread.join()
    assert "killed" in ended[0]
    # At once, not when somebody looks again.
    assert client.ping()


@pytest.mark.alone
def test_others_are_told(instance: RunningInstance, client: redis.Redis) -> None:
    client.set("k", 1)
    begun = time.monotonic()
    with running(instance, client, "EVAL", FOREVER, "0"):
        for refused in (client.get, client.incr):
            with pytest.raises(redis.ResponseError, match="busy running a script"):
                refused("k")
        with pytest.raises(redis.ResponseError, match=r"FUNCTION KILL|SCRIPT KILL"):
            client.execute_command("FUNCTION", "KILL")
        assert client.script_kill()
    assert client.get("k") == b"1"
    # The configured threshold applies, not the default of 5 s.
    assert time.monotonic() - begun < 3


def test_a_function_and_what_is_said_of_it(instance: RunningInstance, client: redis.Redis) -> None:
    client.function_load(f"#!lua name=lib\nredis.register_function('endless', function() {FOREVER} end)", replace=True)
    with running(instance, client, "FCALL", "endless", "0", "word"):
        name, command, duration = client.function_stats()[1][1::2]
        assert (name, command) == (b"endless", [b"fcall", b"endless", b"0", b"word"]) and duration >= 10
        with pytest.raises(redis.ResponseError, match="busy running a script"):
            client.script_kill()
        assert client.execute_command("FUNCTION", "KILL")
    assert client.function_stats()[1] is None


@pytest.mark.parametrize("meanwhile", ["MULTI", "INCR", "EXEC"])
def test_transactions_are_whole_or_not_at_all(instance: RunningInstance, client: redis.Redis, meanwhile: str) -> None:
    """Whichever part of one comes while the script runs."""
    client.set("n", 1)
    with redis.Redis(port=instance.resp_port, single_connection_client=True) as other:
        steps = ["MULTI", "INCR", "INCR", "EXEC"]
        before = steps[: steps.index(meanwhile)]

        def give(names: list[str]) -> list[str]:
            said = []
            for name in names:
                try:
                    said.append(str(other.execute_command(name, *["n"] * (name == "INCR"))))
                except redis.ResponseError as error:
                    said.append(str(error))
            return said

        give(before)
        with running(instance, client, "EVAL", FOREVER, "0"):
            during = give([meanwhile, "INCR"] if meanwhile == "MULTI" else [meanwhile])
            assert client.script_kill()
        after = give(steps[len(before) + len(during) :])
        assert "Transaction discarded" in (during if meanwhile == "EXEC" else after)[-1]
        assert other.ping()
    assert client.get("n") == b"1"


def test_the_option(client: redis.Redis) -> None:
    """Two names; 0 is never."""
    assert client.config_get("lua-time-limit") == {"lua-time-limit": "10"}
    client.config_set("lua-time-limit", 0)
    assert client.config_get("busy-reply-threshold") == {"busy-reply-threshold": "0"}
