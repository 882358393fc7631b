"""The etcd client against a real etcd: limits, refusals, renewed credentials and faults of the gateway."""

import contextlib
import datetime
import ipaddress
import signal
import ssl
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from shmcache.cluster.etcd import Etcd
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import ConfigError, LimitExceeded, ShmcacheError, Unavailable
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S


def test_a_swap_takes_as_many_keys_as_a_transaction(etcd, tmp_path):
    with contextlib.closing(etcd.client(f"{tmp_path}/")) as client:
        values = {str(number): "x" for number in range(128)}
        for succeeded in (True, False):
            found = client.swap(dict.fromkeys(values, ""), values, SETTLE_S)
            assert (found.succeeded, found.values) == (succeeded, values)
        with pytest.raises(LimitExceeded):
            client.swap({}, values | {"more": "x"}, SETTLE_S)


def test_a_probe_writes_nothing(etcd, tmp_path):
    with contextlib.closing(etcd.client(f"{tmp_path}/")) as client:
        assert (client.probe(SETTLE_S), client.read(SETTLE_S), client.alarms(SETTLE_S)) == ("", {}, [])


def test_a_write_is_void_only_if_it_cannot_arrive():
    with etcd_cluster() as etcd, contextlib.closing(etcd.client("/")) as client:
        etcd.wait_ready()
        etcd.signal(signal.SIGSTOP)
        with pytest.raises(Unavailable):
            client.swap({}, {"key": "late"}, 0.1)
        assert client.void_writes == 0
        etcd.kill()
        with pytest.raises(Unavailable):
            client.swap({}, {"key": "never"}, SETTLE_S)
        assert client.void_writes == 1


@pytest.mark.slow
def test_permissions_and_a_renewed_password(tmp_path):
    with etcd_cluster() as etcd:
        etcd.wait_ready()

        def etcdctl(command, *login, text=None):
            words = ["etcdctl", f"--endpoints={etcd.option}", "--dial-timeout=30s", *login, *command.split()]
            subprocess.run(words, check=True, capture_output=True, input=text)

        for name in ("root", "cache"):
            for command in (f"user add {name}:first", f"role add {name}", f"user grant-role {name} {name}"):
                etcdctl(command)
        etcdctl("role grant-permission cache --prefix read /")
        etcdctl("auth enable")
        password = tmp_path / "password"
        password.touch(0o600)
        password.write_text("first")
        with contextlib.closing(etcd.client("/", user="cache", password_file=str(password))) as client:
            assert "needs read and write permission" in client.probe(SETTLE_S)
            with pytest.raises(ConfigError):
                client.swap({}, {"key": "x"}, SETTLE_S)
            assert client.void_writes == 1
            etcdctl("role grant-permission cache --prefix readwrite /", "--user=root:first")
            etcdctl("user passwd cache --interactive=false", "--user=root:first", text=b"second\n")
            with pytest.raises(ConfigError, match="--etcd-password-file"):
                client.read(SETTLE_S)
            password.write_text("second")
            assert client.probe(SETTLE_S) == ""


class Authority:
    def __init__(self, folder):
        self._folder, self._key = folder, ec.generate_private_key(ec.SECP256R1())
        self.file = str(self._write("ca", self._key, [x509.BasicConstraints(True, None)], 1)[0])

    def issue(self, name, *usages, days=1):
        """The files of a certificate for 127.0.0.1, which expires in `days`, and of its key."""
        address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
        key = ec.generate_private_key(ec.SECP256R1())
        return tuple(map(str, self._write(name, key, [address, x509.ExtendedKeyUsage(usages)], days)))

    def _write(self, name, key, extensions, days):
        def named(text):
            return x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, text)])

        now, pem = datetime.datetime.now(datetime.UTC), serialization.Encoding.PEM
        times = (now + datetime.timedelta(days=number) for number in (-2, days))
        builder = x509.CertificateBuilder(named("ca"), named(name), key.public_key(), 1, *times)
        for extension in extensions:
            builder = builder.add_extension(extension, False)
        files = self._folder / f"{name}.pem", self._folder / f"{name}.key"
        files[0].write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(pem))
        files[1].write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
        return files

    def etcd(self, *usages):
        cert, key = self.issue("server", *usages)
        words = [
            f"--cert-file={cert}",
            f"--key-file={key}",
            f"--trusted-ca-file={self.file}",
            "--client-cert-auth",
        ]
        return etcd_cluster(scheme="https", words=words)


def error_of(client):
    try:
        client.read(2.0)
    except ShmcacheError as error:
        return str(error)
    return ""


def test_a_renewed_certificate_is_used(tmp_path):
    authority = Authority(tmp_path)
    with authority.etcd(Usage.SERVER_AUTH, Usage.CLIENT_AUTH) as etcd:
        cert, key = authority.issue("node", Usage.CLIENT_AUTH)
        etcd.wait_ready(ca=authority.file, cert=cert, key=key)
        authority.issue("node", Usage.CLIENT_AUTH, days=-1)
        with contextlib.closing(etcd.client("/", ca=authority.file, cert=cert, key=key)) as client:
            assert error_of(client)
            authority.issue("node", Usage.CLIENT_AUTH)
            assert client.read(SETTLE_S) == {}
            # A renewal that has replaced only one file so far.
            (tmp_path / "node.key").write_text("")
            assert client.read(SETTLE_S) == {}


def test_certificates_need_not_pass_the_strict_checks_of_python_3_13(tmp_path, monkeypatch):
    def strict_context(**arguments):
        context = create(**arguments)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    create = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", strict_context)
    (tmp_path / "other").mkdir()
    authority, other = Authority(tmp_path), Authority(tmp_path / "other")
    cert, key = authority.issue("node", Usage.CLIENT_AUTH)
    with authority.etcd(Usage.SERVER_AUTH, Usage.CLIENT_AUTH) as etcd:
        etcd.wait_ready(ca=authority.file, cert=cert, key=key)
        with contextlib.closing(etcd.client("/", ca=other.file, cert=cert, key=key)) as client:
            assert "certificate verify failed" in error_of(client)


def test_a_server_certificate_without_client_auth_is_named(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("node", Usage.CLIENT_AUTH)
    with (
        authority.etcd(Usage.SERVER_AUTH) as etcd,
        contextlib.closing(etcd.client("/", ca=authority.file, cert=cert, key=key)) as client,
    ):
        wait_until(lambda: "clientAuth" in error_of(client), 20, "the hint")


def test_a_gateway_that_is_off_is_named():
    with etcd_cluster(words=["--enable-grpc-gateway=false"]) as etcd:
        urls = (*etcd.urls, f"http://127.0.0.1:{free_port()}")
        with contextlib.closing(Etcd(EtcdSettings(urls=urls), "/")) as client:
            wait_until(lambda: "enable-grpc-gateway: true" in error_of(client), SETTLE_S, "the hint")
