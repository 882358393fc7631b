"""Imports that follow a Sentinel's primary, a Redis Cluster, and a server with TLS and ACL users."""

import signal
import socket

import pytest
import redis

from shmcache._engine import key_slot
from tests.resp.test_tls import Authority
from tests.support.following import (
    SLOTS,
    WAIT_S,
    address,
    await_replica,
    cluster_call,
    importing,
    redis_cluster,
    sentinel_set,
    source_server,
    writing,
)
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.redis_files import LIBRARY, contents
from tests.support.values import value_of
from tests.support.words import in_process, refused


def refuses_writes(server):
    return server.client.config_get("min-replicas-to-write")["min-replicas-to-write"] != "0"


@pytest.mark.slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_the_link_is_cut_and_the_source_fails_over(redis_server_program, instance, fault):
    with sentinel_set(redis_server_program, password="own") as (port, sentinel, primary, replica):
        words = (f"redis://127.0.0.1:{port}", instance.name, "--sentinel", "main")
        with (
            writing(lambda: sentinel.sentinel_get_master_addr_by_name("main")[1]) as writer,
            importing(*words, "--follow", REDIS_SENTINEL_AUTH="own") as running,
        ):
            running.phase("following")
            primary.client.client_kill_filter(_type="slave")
            wait_until(lambda: primary.client.info("replication")["connected_slaves"] == 2, WAIT_S)
            writer.proceed()
            primary.process.send_signal(fault)
            sentinel.sentinel_set("main", "down-after-milliseconds", 1000)
            wait_until(lambda: replica.client.info("replication")["role"] == "master", WAIT_S)
            writer.proceed(50)
            with importing(*words, "--cutover", REDIS_SENTINEL_AUTH="own") as last:
                last.phase("open")
                last.confirm()
            running.ends(0)
        assert contents(instance.resp_port) == contents(replica.port)
        assert refuses_writes(replica)


@pytest.mark.slow
def test_a_failover_during_the_pause_opens_no_writable_primary(
    redis_server_program, instance, target, capsys
):
    with sentinel_set(redis_server_program) as (port, sentinel, primary, replica):
        url = f"redis://127.0.0.1:{port}"
        primary.client.set("count", 1)
        refused(in_process(capsys, "import", url, instance.name), "is a Sentinel", "main")
        refused(in_process(capsys, "import", url, instance.name, "--sentinel", "other"), "it has: main")
        assert in_process(capsys, "import", url, instance.name, "--sentinel", "main").returncode == 0
        assert target.delete("count") == 1
        with importing(url, instance.name, "--sentinel", "main", "--cutover") as running:
            running.phase("open")
            wait_until(lambda: refuses_writes(replica), WAIT_S)
            sentinel.execute_command("SENTINEL", "FAILOVER", "main")
            wait_until(lambda: replica.client.info("replication")["role"] == "master", WAIT_S)
            with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
                replica.client.incr("count")
            running.says(f"resumed at {address(replica)}")
            assert len(running.confirm()["undo"]) == 2
        assert target.incr("count") == 2


def cluster_commands(pick):
    key = f"{{{pick.randrange(40)}}}"
    transaction = [
        ["MULTI"],
        ["RPUSH", f"{key}list", 1, 2],
        ["LMOVE", f"{key}list", f"{key}moved", "LEFT", "RIGHT"],
        ["EXEC"],
    ]
    return [*transaction, ["SET", f"{key}text", pick.random(), "EX", 9000], ["ZINCRBY", f"{key}zset", 1, "a"]]


def keys_of(*ports):
    found = {}
    for port in ports:
        with redis.Redis(port=port, password="secret" if len(ports) > 1 else None) as client:
            found |= {key: (value_of(client, key), client.pexpiretime(key)) for key in client.scan_iter()}
    return found


@pytest.mark.slow
def test_a_redis_cluster_with_a_failover_and_a_flush(redis_server_program, instance, target):
    with redis_cluster(
        redis_server_program, 2, "--masterauth", "secret", replicas=1, password="secret"
    ) as nodes:
        first, second, replica = nodes
        words = (f"redis://:secret@127.0.0.1:{second.port}", instance.name)
        tags = [next(tag for tag in "abcd" if key_slot(tag) * 2 // SLOTS == number) for number in (0, 1)]
        current = [first]
        with (
            writing(lambda: current[0].port, cluster_commands, [("INCR", tags[0])], password="secret") as one,
            writing(lambda: second.port, cluster_commands, [("INCR", tags[1])], password="secret") as other,
            importing(*words, "--follow") as running,
        ):
            running.phase("following")
            for node in (first, second):
                node.client.function_load(LIBRARY.format("deleted"))
                node.client.function_load(LIBRARY.format("kept"))
            for node in (first, second):
                node.client.function_delete("deleted")
            second.client.flushall()
            running.says("was flushed")
            wait_until(lambda: first.client.info("stats")["sync_full"] >= 3, WAIT_S)
            cluster_call(replica, "FAILOVER")
            wait_until(lambda: replica.client.info("replication")["role"] == "master", WAIT_S)
            current[0] = replica
            one.proceed()
            running.says(address(replica))
            with importing(*words, "--cutover") as last:
                last.phase("open")
                assert len(last.confirm()["undo"]) == 3
        assert keys_of(instance.resp_port) == keys_of(replica.port, second.port)
        assert [int(target.get(tag)) for tag in tags] == [one.count, other.count]
        assert [library[1] for library in target.function_list()] == [b"kept"]
        assert all(map(refuses_writes, nodes))


@pytest.mark.slow
def test_a_resharding_of_the_source_fails_the_import(redis_server_program, instance):
    with redis_cluster(redis_server_program, 2) as (first, second):
        first.client.set("b", 1)
        with importing(address(first), instance.name, "--follow") as running:
            running.phase("following")
            cluster_call(second, "SETSLOT", key_slot("b"), "IMPORTING", cluster_call(first, "MYID"))
            cluster_call(first, "SETSLOT", key_slot("b"), "MIGRATING", cluster_call(second, "MYID"))
            first.client.migrate("127.0.0.1", second.port, "b", 0, 10_000)
            running.ends(1, "resharding")


FOLLOWING = "+psync +replconf +info"
CUTOVER = (
    "%R~* +select +scan +dump +pexpiretime +memory|usage +time +multi +exec +config|get +config|set "
    "+client|pause +client|unpause +client|kill"
)


@pytest.mark.slow
def test_tls_and_a_user_with_the_documented_permissions(redis_server_program, instance, target, tmp_path):
    authority, port = Authority(tmp_path, "ca"), free_port()
    certificate, key = authority.issue("redis")
    words = f"--tls-port {port} --tls-cert-file {certificate} --tls-key-file {key}"
    words += f" --tls-ca-cert-file {authority.path}"
    with source_server(redis_server_program, *words.split()) as source:
        source.client.execute_command("ACL", "SETUSER", "mover", "on", ">p@ss", *FOLLOWING.split())
        source.client.mset({"large": "x" * 3_000_000, "small": 1})
        options = f"?ssl_ca_certs={authority.path}&ssl_certfile={certificate}&ssl_keyfile={key}"
        with importing(
            f"rediss://mover:wrong@127.0.0.1:{port}{options}", instance.name, "--follow"
        ) as running:
            running.ends(2, "denied access")
        url = f"rediss://mover:p%40ss@127.0.0.1:{port}{options}"
        with importing(url, instance.name, "--follow") as running:
            running.phase("following")
            source.client.incr("small")
            source.client.execute_command("ACL", "SETUSER", "mover", *CUTOVER.split())
            with importing(url, instance.name, "--cutover") as last:
                last.phase("open")
                (undo,) = last.confirm()["undo"]
                assert "--tls" in undo and "ss@" not in undo + last.messages
        assert contents(instance.resp_port) == contents(source.port)


@pytest.mark.slow
def test_a_replica_as_source_continues_in_its_primarys_database(redis_server_program, source, instance):
    with (
        source_server(redis_server_program, "--replicaof", "127.0.0.1", str(source.port)) as replica,
        redis.Redis(port=source.port, db=3) as client,
    ):
        await_replica(replica)
        client.set("count", 1)
        wait_until(lambda: contents(replica.port), WAIT_S)
        with importing(address(replica), instance.name, "--follow") as running:
            running.phase("following")
            copied = contents(instance.resp_port)
            client.incr("count")
            wait_until(lambda: contents(instance.resp_port) != copied, WAIT_S)
    assert contents(instance.resp_port) == contents(source.port)


def test_a_source_with_an_ipv6_address(redis_server_program, instance):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 on the loopback interface")
    with (
        source_server(redis_server_program, "--bind", "127.0.0.1", "::1") as source,
        importing(f"redis://[::1]:{source.port}", instance.name, "--cutover") as running,
    ):
        running.phase("open")
        (undo,) = running.confirm()["undo"]
    assert f"-h ::1 -p {source.port} " in undo
