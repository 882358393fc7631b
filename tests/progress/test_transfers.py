"""Both ends of a full sync show its progress."""

import json

import pytest
import redis

from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.words import in_process


@pytest.mark.slow
def test_both_ends_show_a_full_sync(slowed, capsys):
    def entries(name):
        return json.loads(in_process(capsys, "status", name, "--json").stdout)["progress"]

    slowed.restart(relay_listen="tcp://127.0.0.1:0")
    slowed.await_ready()
    primary, port = slowed.instance.tcp, free_port()
    with (
        running_instance(memory="128MB", resp=f"127.0.0.1:{port}") as replica,
        redis.Redis(port=port) as client,
    ):
        assert in_process(capsys, "replicate", primary, "--name", replica.name).returncode == 0
        wait_until(lambda: any(one["seconds_left"] for one in entries(replica.name)), 60, "an estimate")
        slowed.hold.touch()
        (incoming,), (outgoing,) = entries(replica.name), entries(slowed.name)
        assert (incoming["from"], outgoing["to"]) == (primary, replica.tcp)
        assert 0 < incoming["fraction"] <= outgoing["fraction"] < 1
        for command in ("status", "replicas"):
            assert (
                f"  full sync from {primary}: ".encode() in in_process(capsys, command, replica.name).stdout
            )
        info = client.info("replication")
        assert 0 < info["master_sync_perc"] < 100 and info["master_sync_read_bytes"] > 0
        wait_until(lambda: client.info("replication")["master_sync_last_io_seconds_ago"] > 0)

        slowed.hurry()
        wait_until(lambda: not entries(replica.name) and not entries(slowed.name), 60, "the end")
        assert "master_sync_perc" not in client.info("replication")
    assert '"event": "full sync: ' in slowed.instance.log()
