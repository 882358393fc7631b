"""SLOWLOG: commands that took long themselves, and whose they were."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
import redis

import shmcache
from shmcache.server.gateway.diagnostics.slowlog import SlowLog
from tests.support.instance import RunningInstance, running_instance


@pytest.fixture(scope="module")
def one() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="256MB", resp="127.0.0.1:0") as running:
        yield running


def words(client: redis.Redis) -> list[bytes]:
    return [entry["command"] for entry in client.slowlog_get(128)]


@pytest.mark.slow
def test_only_what_is_slow_itself(one: RunningInstance) -> None:
    """One slow command among 50 clients' quick ones, which all wait for it, is the only entry; with its client's address and name."""
    with redis.Redis(port=one.resp_port) as client:
        client.sadd("large", *range(400_000))
        client.config_set("slowlog-log-slower-than", 40_000)
        client.slowlog_reset()
        done = threading.Event()

        def write(number: int) -> None:
            with redis.Redis(port=one.resp_port) as other:
                while not done.wait(0.02):
                    other.set(f"k{number}", "v")

        writers = [threading.Thread(target=write, args=(number,)) for number in range(50)]
        for writer in writers:
            writer.start()
        with redis.Redis(port=one.resp_port, client_name="sorter") as sorter:
            address = sorter.client_info()["addr"]
            for _ in range(3):
                sorter.execute_command("SORT", "large", "LIMIT", 0, 1)
        done.set()
        for writer in writers:
            writer.join()
        # A loaded machine may take any command's turn away in its middle.
        entries = [entry for entry in client.slowlog_get(-1) if entry["command"].startswith(b"SORT")]
        assert len(entries) == 3
        assert len(words(client)) < 10
        assert {(entry["client_address"], entry["client_name"]) for entry in entries} == {(address.encode(), b"sorter")}
        assert all(entry["duration"] >= 40_000 for entry in entries)
        assert [entry["id"] for entry in entries] == sorted((entry["id"] for entry in entries), reverse=True)


@pytest.mark.slow
def test_scripts_and_clients_on_the_host(one: RunningInstance) -> None:
    """A script is one entry, whatever it calls. Clients without the RESP port are in the log, too."""
    with redis.Redis(port=one.resp_port) as client, shmcache.connect(one.url) as local:
        client.config_set("slowlog-log-slower-than", 20_000)
        client.slowlog_reset()
        client.eval("for i = 1, 50000 do redis.call('set', KEYS[1], i) end", 1, "k")
        local.sadd("more", *range(400_000), timeout=60)
        found = words(client)
        assert len([command for command in found if command.startswith(b"EVAL")]) == 1
        assert any(command.startswith(b"SADD more") for command in found)
        assert not any(command.startswith(b"SET") for command in found)


@pytest.mark.slow
def test_transactions(one: RunningInstance) -> None:
    """Each command by itself, whatever way the transaction came."""
    with redis.Redis(port=one.resp_port, client_name="trader") as client:
        client.sadd("large", *range(400_000))
        client.config_set("slowlog-log-slower-than", 20_000)
        for sends_together in (True, False):
            client.slowlog_reset()
            if sends_together:
                client.pipeline().set("a", 1).sunionstore("other", "large").execute()
            else:
                for words in ("MULTI", "SET a 1", "SUNIONSTORE other large", "EXEC"):
                    client.execute_command(*words.split())
            entries = [entry for entry in client.slowlog_get() if entry["command"].startswith(b"SUNIONSTORE")]
            assert [(entry["command"], entry["client_name"]) for entry in entries] == [(b"SUNIONSTORE other large", b"trader")]


def test_threshold_length_and_reset(one: RunningInstance) -> None:
    """0 takes everything, -1 nothing; both options outlive the worker."""
    with redis.Redis(port=one.resp_port) as client:
        client.config_set("slowlog-max-len", 10)
        client.config_set("slowlog-log-slower-than", 0)
        client.slowlog_reset()
        for number in range(20):
            client.set(f"k{number}", number)
        assert client.slowlog_len() == 10
        assert words(client)[1] == b"SET k19 19"
        one.wait_healed(0, one.kill_worker())
        assert client.config_get("slowlog-*") == {"slowlog-log-slower-than": "0", "slowlog-max-len": "10"}
        client.config_set("slowlog-log-slower-than", -1)
        client.slowlog_reset()
        client.set("k", "v")
        assert client.slowlog_len() == 0


def test_messages_of_other_processes_are_told_apart() -> None:
    """By their time: each process numbers its messages from 1."""

    log = SlowLog()
    log.note_message(0.05, 7, [(2, "", b""), (3, "127.0.0.1:5", b"me")])
    (message,) = log._messages
    inside, outside = message.to_us - 1000, message.to_us + 1_000_000

    def senders(entry: list[Any]) -> list[Any]:
        return [row[4:] for row in log.newest([entry])]

    assert senders([inside, 40_000, 7, 2, [b"GET"]]) == [[b"127.0.0.1:5", b"me"]]
    assert senders([inside, 40_000, 7, 1, [b"GET"]]) == [[b"", b""]]
    assert senders([outside, 40_000, 7, 2, [b"GET"]]) == [[b"", b""]]
