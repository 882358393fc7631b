"""A node that cannot join gets a quick error that names the cause, and touches no data."""

import datetime
import ipaddress
import subprocess

import psutil
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

import shmcache
from shmcache.config import load
from shmcache.errors import ConfigError
from shmcache.protocol.connections import curve
from shmcache.server.supervisor.joining import agent_settings
from shmcache.server.supervisor.plan import gateway_settings, hub_settings, make_plan, relay_settings
from tests.support.etcd import etcd_cluster
from tests.support.instance import instance_folder, running_instance, wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, has_lease, memory_of, replica_set
from tests.support.signals import suspend

NODE = {
    "cluster": "shop",
    "replica_set": "s0",
    "etcd": "http://127.0.0.1:2379",
    "listen": "tcp://127.0.0.1:0",
}


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"etcd": None}, "needs --etcd"),
        ({"replica_set": None, "initial_sets": "s0,s1", "listen": None}, "needs --replica-set and --listen"),
        ({"cluster": None}, "needs --cluster"),
        ({"cluster": "a/b"}, "cluster: expected 1 to 63"),
        ({"node_name": "a b"}, "node_name: expected"),
        ({"replica_of": "tcp://127.0.0.1:1"}, "--replica-of"),
        ({"peers": "tcp://127.0.0.1:1"}, "--peers"),
        ({"idle_timeout": "5s"}, "--idle-timeout"),
        ({"etcd": "127.0.0.1:2379"}, "is not https://HOST:PORT"),
        ({"etcd": "http://192.0.2.1:2379"}, "not encrypted"),
        ({"etcd_user": "cache"}, "--etcd-password-file"),
        ({"etcd_ca": "ca.pem"}, "need https"),
        ({"listen": "tcp://0.0.0.0:7400"}, "--advertise"),
        ({"advertise": "tcp://host:1"}, "expected HOST or HOST:PORT"),
        ({"advertise": "host:0"}, "expected HOST or HOST:PORT"),
        ({"advertise": "[::1]:65536"}, "expected HOST or HOST:PORT"),
        ({"advertise": "0.0.0.0:7400", "listen": "tcp://127.0.0.1:7400"}, "cannot connect to 0.0.0.0"),
        ({"advertise": "host:7400"}, "needs --listen with a fixed port"),
        ({"advertise": "host:7400", "listen": None}, "needs --listen with a fixed port"),
        ({"advertise": "host:7400", "listen": "tcp://127.0.0.1:65531"}, "and the 5 above it"),
        (
            {"advertise": "host:65531", "listen": "tcp://127.0.0.1:7400"},
            "channels_listen: .* out of the range",
        ),
        ({"advertise": "host:1000", "listen": "tcp://127.0.0.1:7400", "resp": "6379"}, "resp: .* by -6400"),
        ({"advertise": "host:7400", "listen": "tcp://127.0.0.1:7400", "resp": "0"}, "resp: a free port"),
        (
            {"advertise": "h:60000", "listen": "tcp://127.0.0.1:7400", "resp_sentinel": "26379"},
            "out of the range",
        ),
        ({"listen": "tcp://127.0.0.1:7400-7404"}, "of 6 ports"),
        ({"listen": "tcp://127.0.0.1:0-5"}, "of 6 ports"),
        ({"listen": "tcp://127.0.0.1:65531-65536"}, "the highest port"),
        ({"listen": "tcp://127.0.0.1:7400,tcp://[::1]:7400-7405"}, "only the first"),
        ({"listen": "tcp://192.0.2.1:7400", "keys": "/nowhere"}, "/nowhere/node.key"),
        ({"failover_after": "2"}, "failover_after"),
        (dict.fromkeys(NODE) | {"resp_cluster": True}, "resp_cluster: this option needs --cluster"),
        ({"initial_sets": "s0,s1", "resp": "0"}, "add --resp-cluster"),
        ({"resp_cluster": True, "forward_writes": True}, "--forward-writes"),
        ({"resp_cluster": True, "resp": "unix:///tmp/redis.sock"}, "a TCP port"),
        (
            dict.fromkeys(NODE) | {"resp": "0", "resp_sentinel": "0"},
            "resp_sentinel: this option needs --cluster",
        ),
        ({"resp_sentinel": "0"}, "need a data port"),
        ({"resp": "0", "resp_sentinel": "port"}, "neither HOST:PORT nor a port"),
        ({"resp": "0", "resp_sentinel_tls": "0"}, "add --resp-tls"),
        ({"resp": "0", "resp_sentinel": "0", "resp_cluster": True}, "--resp-cluster"),
        ({"resp": "0", "resp_sentinel_password": "secret"}, "needs --resp-sentinel"),
    ],
)
def test_wrong_options_are_named(changes, cause, tmp_path):
    def check():
        config = load(NODE | changes, environ={})
        plan = make_plan(config, {0}, tmp_path, -1, 1)
        agent_settings(config, plan)
        gateway_settings(config, plan)

    with pytest.raises(ConfigError, match=cause):
        check()


def test_only_a_range_takes_neighbouring_ports(tmp_path):
    def ports(**changes):
        config = load(NODE | changes, environ={})
        plan = make_plan(config, {0}, tmp_path, -1, 1)
        (agent,) = agent_settings(config, plan)
        relay, hub = relay_settings(config, plan), hub_settings(config, plan)
        addresses = *config.network.listen, relay.relay_listen, agent.listen, *hub.listen[2:]
        return " ".join(address.removeprefix("tcp://127.0.0.1:") for address in addresses)

    assert ports(listen="tcp://127.0.0.1:7400") == "7400 0 0 * *"
    assert ports(listen="tcp://127.0.0.1:7400", advertise="fd77::1") == "7400 0 0 * *"
    assert ports(listen="tcp://127.0.0.1:7400-7405") == "7400 7401 7403 7404 7405"
    assert ports(listen="tcp://127.0.0.1:7400", advertise="[fd77::1]:80") == "7400 7401 7403 7404 7405"
    explicit = {"relay_listen": "tcp://127.0.0.1:8000", "channels_listen": "tcp://127.0.0.1:9000"}
    assert ports(listen="tcp://127.0.0.1:7400-7405", **explicit) == "7400 8000 8002 9000 9001"


def test_an_explicit_key_option_wins_over_the_directory():
    security = load({"keys": "k", "authorized": "clients"}, environ={}).security
    assert (security.server_key, security.peer_keys, security.authorized) == (
        "k/node.key",
        "k/node.pub",
        "clients",
    )


def test_the_default_set_is_not_added_to_a_cluster_that_lacks_it(etcd):
    with replica_set(etcd, (1,), replica_set="main") as nodes, instance_folder() as other:
        joining = {"cluster": nodes.name, "etcd": etcd.option, "node_name": "z"}
        assert refusal(other, **joining).endswith(
            f"give --replica-set; the sets of cluster {nodes.name} are main"
        )


def refusal(node, **changes):
    """The last line of a start that fails."""
    options = {name: value for name, value in (node.options | changes).items() if value is not None}
    with node.launch(**options) as process:
        assert process.wait(SETTLE_S) != 0
    return node.log().splitlines()[-1]


def test_a_refused_start_and_a_wait_for_etcd_leave_the_data_alone(etcd):
    with replica_set(etcd, (1,)) as nodes, running_instance(ephemeral=False) as other:
        with shmcache.connect(other.url) as client:
            client.set("kept", 1)
        other.stop()
        joining = {"cluster": nodes.name, "replica_set": "s0", "etcd": etcd.option, "cold": True}
        assert "'a' is running" in refusal(other, **joining, node_name="a")
        closed = f"http://127.0.0.1:{free_port()}"
        with other.launch(**other.options | joining | {"etcd": closed}) as process:
            try:
                wait_until(lambda: f"unreachable ({closed}: Connection refused" in other.log(), SETTLE_S)
            finally:
                process.terminate()
        with shmcache.connect(other.start().url) as client:
            assert client.get("kept") == b"1"
        assert list(memory_of(nodes.primary()).nodes) == ["a"]


def write_certificate(path):
    """Self-signed, for 127.0.0.1. Returns the files of the certificate and its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, path.name)])
    day = datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    builder = builder.add_extension(names, False).add_extension(x509.BasicConstraints(True, None), True)
    pem, files = serialization.Encoding.PEM, (path.with_suffix(".pem"), path.with_suffix(".key"))
    files[0].write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem))
    files[1].write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return files


@pytest.mark.slow
def test_tls_passwords_and_curve(tmp_path):
    certificate, key = write_certificate(tmp_path / "etcd")
    words = [f"--cert-file={certificate}", f"--key-file={key}"]
    with etcd_cluster(scheme="https", words=words) as etcd:
        etcd.wait_ready(ca=str(certificate))
        for command in (
            "user add root:root",
            "user add cache:secret",
            "role add cache",
            "user grant-role root root",
            "user grant-role cache cache",
            "role grant-permission cache --prefix readwrite /shmcache/c",
            "auth enable",
        ):
            etcdctl = [
                "etcdctl",
                f"--endpoints={etcd.option}",
                f"--cacert={certificate}",
                "--dial-timeout=30s",
            ]
            subprocess.run([*etcdctl, *command.split()], check=True, capture_output=True)
        # As an editor on Windows saves it.
        for name, text in (("right", "\ufeffsecret\r\n"), ("wrong", "guess")):
            (tmp_path / name).write_text(text, newline="")
            (tmp_path / name).chmod(0o600)
        secret, public = curve.generate(tmp_path / "keys", "node")
        options = {"etcd_ca": certificate, "etcd_user": "cache", "etcd_password_file": tmp_path / "right"}
        options |= {"curve": "on", "server_key": secret, "authorized": public.parent, "peer_keys": public}
        with replica_set(etcd, (1, 2), starts=False, advertise="localhost", **options) as nodes:
            node = nodes.nodes["a"]
            other_ca, _ = write_certificate(tmp_path / "other")
            assert "certificate verify failed" in refusal(node, etcd_ca=other_ca)
            assert "check --etcd-user" in refusal(node, etcd_password_file=tmp_path / "wrong")
            assert "requires a login" in refusal(node, etcd_user=None, etcd_password_file=None)
            assert "permission on the prefix /shmcache/other/" in refusal(node, cluster="other")
            nodes.start()
            primary, standby = nodes.settle()
            nodes.kill_host(primary)
            assert nodes.primary() is standby


@pytest.mark.slow
def test_a_node_whose_name_is_taken_over_stops_writing(etcd):
    """As after the forced deletion of a pod that goes on running."""
    with replica_set(etcd, (1,)) as nodes, instance_folder() as twin:
        zombie = nodes.primary()
        agent = psutil.Process(zombie.child_pid("agent"))
        suspend(agent.pid)
        try:
            twin.start(cluster=nodes.name, replica_set="s0", etcd=etcd.option, node_name="a")
        finally:
            agent.resume()
        wait_until(lambda: memory_of(zombie).is_superseded and not has_lease(zombie), SETTLE_S)
        wait_until(lambda: has_lease(twin), SETTLE_S)
