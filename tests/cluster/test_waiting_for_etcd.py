"""A node that starts before etcd waits for it."""

import contextlib
import signal
import socket

import pytest

from shmcache.limits import PROGRESS_TIMEOUT_S
from shmcache.protocol.shm.progress import read_progress
from tests.support.etcd import etcd_cluster
from tests.support.instance import instance_folder, wait_until
from tests.support.ports import silent_port
from tests.support.replica_set import SETTLE_S, has_lease
from tests.support.words import in_process, refused


@contextlib.contextmanager
def waiting_node(url):
    """With the socket at which it notifies its service manager."""
    with (
        instance_folder(cluster="shop", etcd=url, node_name="a") as node,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"\0{node.name}")
        manager.settimeout(SETTLE_S)
        node.environment = {"NOTIFY_SOCKET": f"@{node.name}"}
        node.process = node.launch(**node.options)
        wait_until(lambda: "waiting for etcd" in node.log(), SETTLE_S, "the wait")
        yield node, manager


@pytest.mark.slow
def test_it_says_why_it_waits_and_starts_with_etcd(capsys):
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        etcd.kill()
        with waiting_node(etcd.option) as (node, manager):
            extension = f"EXTEND_TIMEOUT_USEC={PROGRESS_TIMEOUT_S * 10**6}\nSTATUS=wait for etcd"
            # A second apart at least, so the wait has outlasted that for a misconfigured etcd.
            for _ in range(5):
                assert manager.recv(1000).decode().startswith(extension)
            line = next(line for line in node.log().splitlines() if "waiting for etcd" in line)
            assert f"{etcd.option}: Connection refused" in line
            assert b"wait for etcd" in in_process(capsys, "status", node.name).stdout
            assert in_process(capsys, "cluster", "probe", "live", "--name", node.name).returncode == 0
            refused(in_process(capsys, "cluster", "probe", "ready", "--name", node.name), "wait for etcd")
            etcd.start()
            while not manager.recv(1000).startswith(b"READY=1"):
                pass
            wait_until(lambda: has_lease(node), SETTLE_S, "a lease")
            assert read_progress(node.name) is None


@pytest.mark.parametrize("way", [signal.SIGINT, signal.SIGTERM, "stop"])
def test_a_stop_ends_the_wait(way, capsys):
    with silent_port() as port, waiting_node(f"http://127.0.0.1:{port}") as (node, _):
        if way == "stop":
            assert in_process(capsys, "stop", node.name).returncode == 0
        else:
            node.process.send_signal(way)
        assert node.process.wait(SETTLE_S) == 0
        assert node.log().endswith("stopped during start-up\n")


@pytest.mark.slow
def test_an_etcd_without_its_gateway_ends_the_wait():
    with etcd_cluster(words=["--enable-grpc-gateway=false"]) as etcd, waiting_node(etcd.option) as (node, _):
        assert node.process.wait(SETTLE_S) != 0
        assert "enable-grpc-gateway: true" in node.log().splitlines()[-1]
