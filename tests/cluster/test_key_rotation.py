"""The nodes' shared CURVE key changes as docs/operations/security.md says."""

import contextlib
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest

import shmcache
from shmcache.protocol.connections import curve
from tests.cluster.test_maintenance import readiness
from tests.persistence.calls import execute
from tests.replication.pairs import wait_equal
from tests.support import words
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.tiers import scaled

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
OPTIONS = {"curve": "on", "ephemeral": False, "channels": True, "failover_after": "5s"}


@pytest.fixture
def nodes(etcd, tmp_path):
    for name in ("node", "app"):
        curve.generate(tmp_path / "old", name)
    curve.generate(tmp_path / "new", "next")
    with replica_set(etcd, (1, 1, 1), starts=False, **OPTIONS) as found:
        for node in found.nodes.values():
            node.options["keys"] = shutil.copytree(tmp_path / "old", node.folder / "keys")
        found.start()
        yield found


def authorize_both(nodes, tmp_path):
    for node in nodes.nodes.values():
        shutil.copy(tmp_path / "old/node.pub", node.options["keys"] / "former.pub")
        shutil.copy(tmp_path / "new/next.pub", node.options["keys"])


def restart_with_new_key(node, tmp_path):
    assert node.stop() == 0
    for suffix in ("key", "pub"):
        shutil.copy(tmp_path / f"new/next.{suffix}", node.options["keys"] / f"node.{suffix}")
    node.start()


def wait_ready(node):
    wait_until(lambda: readiness(node).startswith("ready"), SETTLE_S, "`cluster probe ready`")


@contextlib.contextmanager
def application(nodes, server_key, tmp_path):
    """It writes all the time. No write may fail or be lost."""
    addresses = ",".join(node.tcp.removeprefix("tcp://") for node in nodes.nodes.values())
    url = f"tcp://{addresses}?server_key={quote(str(tmp_path / server_key))}"
    done, written = threading.Event(), []

    def write():
        while not done.wait(scaled(0.05, 0.02)):
            client.sadd(server_key, len(written))
            written.append(b"%d" % len(written))

    options = {"client_key": str(tmp_path / "old/app.key"), "timeout": SETTLE_S}
    with shmcache.connect(url, **options) as client, ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()
        assert set(client.smembers(server_key)) == set(written) != set()


def test_the_key_changes_without_an_outage(nodes, tmp_path):
    primary, *replicas = nodes.settle()
    with application(nodes, "old/node.pub", tmp_path):
        authorize_both(nodes, tmp_path)
        for node in replicas:
            restart_with_new_key(node, tmp_path)
            wait_ready(node)
            assert execute(node, "SET", "forwarded", 1)
        nodes.settle()
        status = ("cluster", "status", "--name", replicas[0].name)
        wait_until(lambda: not words.shmcache(*status).returncode, SETTLE_S, "a healthy set", pause_s_max=1)
        with (
            shmcache.connect(replicas[0].url) as client,
            client.pubsub(ignore_subscribe_messages=True) as pubsub,
        ):
            pubsub.subscribe("news")
            wait_until(lambda: [execute(primary, "PUBLISH", "news", 1), pubsub.get_message(timeout=0.2)][1])
        with application(nodes, "new/next.pub", tmp_path):
            restart_with_new_key(primary, tmp_path)
            wait_ready(primary)
            for node in nodes.nodes.values():
                (node.options["keys"] / "former.pub").unlink()
    wait_equal(*nodes.settle(), seconds=SETTLE_S)


def test_a_node_with_an_unauthorized_key_does_not_advise_a_takeover(nodes, tmp_path):
    node = nodes.settle()[-1]
    restart_with_new_key(node, tmp_path)
    status = words.shmcache("cluster", "status", "--name", node.name)
    assert status.returncode == 2
    assert b"authorize both keys" in status.stdout + status.stderr
    for done in (status, words.shmcache("cluster", "failover", "--name", node.name)):
        assert b"--accept-loss" not in done.stdout + done.stderr
    forced = words.shmcache("cluster", "failover", "--name", node.name, "--accept-loss")
    words.refused(forced, "authorize both keys")
    authorize_both(nodes, tmp_path)
    wait_ready(node)
