"""The refusal of too old or too new a server, on real processes that report another release."""

import json
import struct

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import LayoutMismatch, ReleaseMismatch
from shmcache.protocol.releases import RELEASE, check_supervisor
from shmcache.protocol.shm.directory import new_snapshot, pack_body
from shmcache.protocol.shm.slot_table import SlotTable
from shmcache.protocol.wire.topology import topology
from tests.replication.pairs import primary, status
from tests.support import words
from tests.support.instance import instance_folder, wait_until
from tests.support.wire import wire

OTHER_RELEASE = """
# A preloaded server may import this file late.
import functools
from shmcache.protocol.shm import directory
from shmcache.server.common import role

directory.ShardRecord = functools.partial(directory.ShardRecord, release={})
role.check_supervisor = lambda *_: None
"""
REMEDY = "too old for shmcache .* full restart"


def serving(folder, release):
    (folder / "sitecustomize.py").write_text(OTHER_RELEASE.format(release))
    return primary(workers=2, environment={"PYTHONPATH": str(folder)})


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("older"), RELEASE - 2) as instance:
        yield instance


def test_clients_accept_the_next_release_and_refuse_the_one_after(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("next"), RELEASE + 1) as instance:
        for url in (instance.url, instance.tcp):
            with shmcache.connect(url, timeout=60) as client:
                assert client.set("key", 1)
    with serving(tmp_path_factory.mktemp("later"), RELEASE + 2) as instance:
        for url in (instance.url, instance.tcp):
            with pytest.raises(ReleaseMismatch, match=r"too new .* Upgrade the shmcache package"):
                shmcache.connect(url, timeout=60)


def test_a_process_refuses_the_supervisor_of_any_other_release():
    check_supervisor("main", RELEASE)
    for release in (RELEASE - 1, RELEASE + 1):
        with pytest.raises(ReleaseMismatch, match="shmcache stop main"):
            check_supervisor("main", release)


def test_clients_of_0_2_0_are_told_not_to_split_commands():
    """They cannot be refused, and would otherwise return torn results."""
    snapshot = new_snapshot("any", 2, 1)
    answer = topology(snapshot, SlotTable(3))
    assert [answer[name] for name in ("reaches", "sweeps", "joins", "write_coordinates")] == [True] * 4
    assert struct.unpack_from("<3I", pack_body(snapshot), 33888 + 512 + 480) == (1, 1, 1)


def test_a_client_with_an_epoch_and_no_session_is_refused(older):
    """So are the TCP clients of 0.1.0 and of most versions of 0.2.0, which would get wrong results."""
    with wire(older.tcp) as connection:
        assert connection.ask(["PING"], epoch=0) == ["PONG"]
        assert isinstance(connection.ask(["DBSIZE"], epoch=older.snapshot().epoch), ReleaseMismatch)


def test_the_number_follows_the_version():
    assert shmcache.__version__.startswith(f"0.{RELEASE}.")


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_clients_refuse_it(older, way):
    with pytest.raises(ReleaseMismatch, match=REMEDY):
        shmcache.connect(getattr(older, way), timeout=60)
    with (
        shmcache.Cache(getattr(older, way), timeout=60) as cache,
        pytest.raises(LayoutMismatch, match=REMEDY),
    ):
        cache.get("key")


def test_top_refuses_it_over_tcp(older):
    done = words.shmcache("top", older.tcp, "--once")
    assert done.returncode and b"too old" in done.stderr


def test_local_monitoring_names_the_remedy(older):
    for command in (["doctor"], ["stats"], ["top", "--once"]):
        done = words.shmcache(*command, older.name)
        text = b" ".join((done.stdout + done.stderr).split())
        assert done.returncode and b"too old" in text and b"full restart" in text and b"Traceback" not in text


def test_a_rolling_restart_replaces_no_process_and_status_names_the_remedy(older):
    before = older.child_pids()
    done = words.shmcache("restart", "--rolling", older.name)
    assert done.returncode and b"full restart" in done.stderr
    assert older.child_pids() == before
    assert f"`shmcache stop {older.name}`" in words.shmcache("status", older.name).stdout.decode()
    assert json.loads(words.shmcache("status", older.name, "--json").stdout)["release"] < RELEASE - 1


def test_a_replica_does_not_follow_it_and_its_promotion_is_a_conflict(older):
    with instance_folder(workers=1) as node:
        node.start(replica_of=older.tcp)
        wait_until(lambda: "too old" in status(node)["links"][0]["last_error"], 60)
        assert status(node)["links"][0]["state"] != "following"
        (conflict,) = relay_call(node.name, "promote", timeout=60)["conflicts"]
        assert conflict["instance"] == older.tcp
