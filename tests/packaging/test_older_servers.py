"""A server of a release before the previous one is refused at once, and a full restart keeps its data."""

import contextlib
import os
import signal
import subprocess
import sys
import time

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import ConfigError, ReleaseMismatch
from shmcache.protocol.wire.supervisor_requests import ask_supervisor
from tests.packaging.test_last_release import CONTENTS, PROGRAM
from tests.replication.pairs import role, status, wait_equal
from tests.support import words
from tests.support.instance import instance_folder, remove_objects, running_instance, wait_until
from tests.support.releases import LATEST, TOO_OLD, Installation, output, release_python, served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.timeout(BUILD_S_MAX), pytest.mark.older_release]
too_old = pytest.mark.parametrize("old", TOO_OLD, indirect=True)

WAIT_S = 60
REMEDY = "too old for shmcache .* full restart"
RELAY = {"relay_listen": "tcp://127.0.0.1:0", "ephemeral": False}


@contextlib.contextmanager
def within_2_s():
    began = time.monotonic()
    yield
    assert time.monotonic() - began < 2


def upgrade(node):
    assert not words.shmcache("stop", node.name).returncode
    node.stop()
    node.prefix = []
    return node.start()


@too_old
def test_clients_refuse_it_and_the_tools_for_an_upgrade_work(old):
    with instance_folder(workers=2, prefix=served_by(old), ephemeral=False) as node:
        output(old, PROGRAM, node.start().url)
        before = output(old, CONTENTS, node.url)
        for url in (node.url, node.tcp):
            with within_2_s(), pytest.raises(ReleaseMismatch, match=REMEDY):
                shmcache.connect(url)
        for command, code in (("status", 0), ("doctor", 1)):
            done = words.shmcache(command, node.name)
            assert (done.returncode, done.stderr) == (code, b"")
            assert b"too old" in b" ".join(done.stdout.split())
        assert output(sys.executable, CONTENTS, upgrade(node).url) == before


@too_old
@pytest.mark.parametrize("has_newer_children", [False, True])
def test_its_supervisor_replaces_no_process_and_starts_none_of_ours(old, tmp_path, has_newer_children):
    installation = Installation(tmp_path, old)
    with instance_folder(workers=2, prefix=installation.prefix, ephemeral=False) as node:
        output(old, PROGRAM, node.start().url)
        before = output(old, CONTENTS, node.url)
        if has_newer_children:
            # The newest release whose processes this supervisor starts.
            newer = release_python(LATEST if TOO_OLD[-1] in old else TOO_OLD[-1])
            installation.install(newer)
            subprocess.run([newer, "-P", "-m", "shmcache.cli", "restart", "--rolling", node.name], check=True)
        installation.install(sys.executable)
        children = node.child_pids()
        with within_2_s():
            assert b"full restart" in words.shmcache("restart", "--rolling", node.name).stderr
        with pytest.raises(ConfigError, match="needs a full restart"):
            ask_supervisor(node.folder, node.name, "restart", timeout=WAIT_S)
        assert node.child_pids() == children
        for url in (node.url, node.tcp):
            with pytest.raises(ReleaseMismatch, match=REMEDY):
                shmcache.connect(url)
        if has_newer_children:
            os.kill(node.worker_pid(0), signal.SIGKILL)
            wait_until(lambda: "too old" in node.log(), WAIT_S, "the new worker's refusal")
        assert output(sys.executable, CONTENTS, upgrade(node).url) == before


@too_old
def test_its_primary_is_not_followed_and_a_promotion_reports_it(old):
    with (
        instance_folder(workers=2, prefix=served_by(old), **RELAY) as first,
        instance_folder(workers=1, prefix=served_by(old), forward_writes=True, **RELAY) as second,
    ):
        output(old, PROGRAM, first.start().url)
        before = output(old, CONTENTS, first.url)
        second.start(replica_of=first.tcp)
        wait_until(lambda: status(second)["links"][0]["caught_up"], WAIT_S, "the sync")
        upgrade(second)
        with within_2_s():
            wait_until(lambda: "too old" in status(second)["links"][0]["last_error"], WAIT_S)
            with pytest.raises(ReleaseMismatch, match=REMEDY), shmcache.connect(second.tcp) as client:
                client.set("k0", "forwarded")
        assert relay_call(second.name, "promote", timeout=WAIT_S)["conflicts"]
        wait_until(lambda: second.log().count("conflict with another instance") > 1, WAIT_S)
        time.sleep(6)
        assert [one["instance"] for one in status(second)["conflicts"]] == [first.tcp], "it does not expire"
        upgrade(first)
        wait_until(
            lambda: role(first) == "replica" and not status(second)["conflicts"], WAIT_S, "its demotion"
        )
        wait_equal(second, first)
        assert output(sys.executable, CONTENTS, first.url) == before


@too_old
def test_a_primary_and_its_forwarding_replica_are_upgraded_as_the_manual_says(old):
    options = {"prefix": served_by(old), **RELAY}
    with (
        instance_folder(workers=2, **options) as first,
        instance_folder(workers=1, forward_writes=True, resp="127.0.0.1:0", **options) as second,
    ):
        output(old, PROGRAM, first.start().url)
        second.start(replica_of=first.tcp)
        wait_until(lambda: status(second)["links"][0]["caught_up"], WAIT_S, "the sync")
        assert second.stop() == 0
        upgrade(first)
        second.prefix = []
        for url in (second.start().url, second.tcp):
            with shmcache.connect(url, timeout=WAIT_S) as client:
                assert client.set("k0", url)
        wait_equal(first, second)


@too_old
def test_a_connected_client_refuses_it_after_a_downgrade(old):
    with instance_folder(workers=1, ephemeral=False) as node:
        with shmcache.connect(node.start().tcp, db=1, timeout=WAIT_S) as client:
            assert client.set("key", "value")
            assert node.stop() == 0
            remove_objects(node.name)
            node.prefix = served_by(old)
            node.start()
            with pytest.raises(ReleaseMismatch, match=REMEDY):
                client.dbsize()


@too_old
def test_its_replica_is_refused_and_cannot_depose_this_primary(old):
    with (
        running_instance(workers=2, **RELAY) as first,
        instance_folder(workers=1, prefix=served_by(old), **RELAY) as second,
    ):
        output(sys.executable, PROGRAM, first.url)
        second.start(replica_of=first.tcp)
        with within_2_s():
            wait_until(lambda: "too old" in status(second)["links"][0]["last_error"], WAIT_S)
        assert (status(first)["replicas"], len(status(first)["conflicts"])) == ([], 1)
        wait_equal(first, upgrade(second))
        wait_until(lambda: not status(first)["conflicts"], WAIT_S)


@pytest.mark.parametrize("old", TOO_OLD[1:], indirect=True)
def test_its_auto_started_server_is_replaced_once_it_has_no_clients(old, tmp_path, monkeypatch):
    for name in ("SHMCACHE_RUNTIME_DIR", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("SHMCACHE_MEMORY", "64MB")
    program = (
        "import shmcache, sys; c = shmcache.connect(sys.argv[1], start=True); print(flush=True); input()"
    )
    with instance_folder() as node:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        try:
            with subprocess.Popen([old, "-P", "-c", program, node.url], **pipes) as client:
                client.stdout.readline()
                with pytest.raises(ReleaseMismatch, match=REMEDY):
                    shmcache.connect(node.url, start=True)
                client.communicate(b"\n")
            with shmcache.connect(node.url, start=True) as client:
                assert client.set("key", "value")
        finally:
            words.shmcache("stop", node.name, "--purge")
