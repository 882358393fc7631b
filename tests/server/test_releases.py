"""The one refusal of too old a server, on real processes whose workers report no release.

`tests/packaging/test_older_servers.py` repeats it with builds of the older releases.
"""

import json

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import LayoutMismatch, ReleaseMismatch
from shmcache.protocol.releases import RELEASE
from tests.replication.pairs import primary, status
from tests.support import words
from tests.support.instance import instance_folder, wait_until

OLDER_WORKERS = """
# A preloaded server may import this file late.
from shmcache.server.common import role
from shmcache.server.worker import process

def report(settings, **fields):
    role.report(settings, **{name: fields[name] for name in fields.keys() - {"release"}})

process.report, role.check_supervisor = report, lambda *_: None
"""
REMEDY = "too old for shmcache .* full restart"


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    folder = tmp_path_factory.mktemp("older")
    (folder / "sitecustomize.py").write_text(OLDER_WORKERS)
    with primary(workers=2, environment={"PYTHONPATH": str(folder)}) as instance:
        yield instance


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
