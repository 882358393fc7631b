"""Redis clients of the host by a Unix socket."""

import grp
import os
import signal
import socket
import stat
from pathlib import Path

import pytest
import redis

from tests.support.instance import running_instance, wait_until


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "redis.sock"


@pytest.mark.slow
def test_beside_a_port_and_alone(path: Path):
    for resp, has_port in ((f"0,unix://{path}", True), (f"unix://{path}", False)):
        with running_instance(workers=2, resp=resp, resp_processes=2) as instance:
            assert f"RESP at unix://{path}," in instance.ready_line
            assert stat.S_IMODE(path.stat().st_mode) == 0o600
            with redis.Redis(unix_socket_path=str(path)) as client:
                assert client.mset({"a": 1, "b": 2})
                assert client.client_list()[0]["addr"] == f"{path}:0"
            if has_port:
                with redis.Redis(port=instance.resp_port) as client:
                    assert client.mget("a", "b") == [b"1", b"2"]
        assert not path.exists()


def test_nobody_is_refused_while_a_gateway_is_replaced(path: Path):
    with running_instance(resp=f"unix://{path}") as instance, redis.Redis(unix_socket_path=str(path)) as client:
        client.set("a", 1)
        gateway = instance.child_pid("gateway")
        assert gateway
        os.kill(gateway, signal.SIGKILL)
        with socket.socket(socket.AF_UNIX) as own:
            own.connect(str(path))
            own.sendall(b"GET a\r\n")
            own.settimeout(10)
            assert own.recv(100) == b"$1\r\n1\r\n"


def test_the_group_may_use_it(path: Path):
    group = grp.getgrgid(os.getgid())
    with running_instance(resp=f"unix://{path}", group=group.gr_name):
        assert (stat.S_IMODE(path.stat().st_mode), path.stat().st_gid) == (0o660, group.gr_gid)


@pytest.mark.slow
def test_what_stands_at_its_path(path: Path, tmp_path: Path):
    """A socket that a killed instance has left is replaced; one that somebody listens at is not, nor any other file."""
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    with running_instance(resp=f"unix://{path}"):
        with pytest.raises(AssertionError, match="another process listens there"), running_instance(resp=f"unix://{path}"):
            pass
        with redis.Redis(unix_socket_path=str(path)) as client:
            wait_until(client.ping, 5)
    path.write_text("mine")
    with pytest.raises(AssertionError, match="cannot listen at unix://"), running_instance(resp=f"unix://{path}"):
        pass
    assert path.read_text() == "mine"
    with pytest.raises(AssertionError, match="No such file or directory"), running_instance(resp=f"unix://{tmp_path}/nowhere/redis.sock"):
        pass


@pytest.mark.parametrize("wrong", ["unix://redis.sock", "unix:///" + "x" * 107, "6379,6380", "unix:///a,unix:///b", "unix:/a"])
def test_addresses_that_are_none(wrong: str):
    with pytest.raises(AssertionError, match="resp"), running_instance(resp=wrong):
        pass
