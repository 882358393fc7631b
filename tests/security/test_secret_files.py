"""All files with a secret tolerate the same ways of saving text, and keep their secret."""

import contextlib
import re
import subprocess
import textwrap
from pathlib import Path

import pytest
import redis

from shmcache.cache.encoding.pickle_keys import FILE_VARIABLE, secret_keys
from shmcache.cli.bench.traces import trace
from shmcache.cli.cluster.kubernetes.files import read_password
from shmcache.cli.cluster.kubernetes.node_options import FILE_READERS
from shmcache.cli.cluster.kubernetes.values import read_values
from shmcache.cli.doctor.security_checks import read_findings, security_checks
from shmcache.cli.moving.aof_files import read_manifest
from shmcache.cluster import etcd as etcd_client
from shmcache.config import load
from shmcache.errors import ConfigError
from shmcache.persistence.encryption import FileCipher, load_cipher
from shmcache.protocol.connections import curve
from shmcache.server.common.settings import TlsSettings
from shmcache.server.gateway.acl.shared import read_users
from shmcache.server.gateway.acl.users import BadRule, User, check_name
from shmcache.server.gateway.tls import make_context
from shmcache.server.supervisor import resp_address
from shmcache.server.supervisor.security_findings import findings
from tests.support.etcd import etcd_cluster
from tests.support.instance import running_instance
from tests.support.programs import program_or_skip

SECRET = "0123456789abcdef" * 4
FORMS = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "blank lines": lambda text: f"\n{text} \n\n".encode(),
    "comment": lambda text: f"# production\n{text}".encode(),
}


@pytest.fixture
def saved(tmp_path):
    def save(content):
        path = tmp_path / "secret"
        path.touch(0o600)
        path.write_bytes(content)
        return str(path)

    return save


def password_of(path):
    return resp_address._password(load({"resp_password_file": path}, environ={}), "resp_password")


@pytest.mark.parametrize("form", FORMS)
def test_each_secret_tolerates_each_form(form, saved, tmp_path, monkeypatch):
    key = FileCipher([bytes.fromhex(SECRET)], "").key_id
    path = saved(FORMS[form](f"{SECRET}\n"))
    monkeypatch.setenv(FILE_VARIABLE, path)
    assert secret_keys(()) == (read_password(path),) == (SECRET.encode(),)
    assert load_cipher(path).key_id == key
    assert password_of(path) == SECRET
    pair, _ = curve.generate(tmp_path, "node")
    assert curve.load_keypair(saved(FORMS[form](pair.read_text()))) == curve.load_keypair(pair)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_another_encoding_is_refused_with_the_file_and_the_remedy(encoding, saved, monkeypatch):
    """ASCII in UTF-16 without a mark is valid UTF-8, and would be another password."""
    path = saved((f"# clé\n{SECRET}" if encoding == "cp1252" else SECRET).encode(encoding))
    monkeypatch.setenv(FILE_VARIABLE, path)
    readers = [password_of, etcd_client._passwords, read_password, load_cipher, lambda _: secret_keys(())]
    readers += [curve.load_keypair, curve.load_allowed, curve.load_peers, lambda path: load({}, path, {})]
    readers += [read_values, read_manifest, FILE_READERS["data_key_file"]]
    if encoding != "cp1252":
        readers += [read_users, trace.read, *FILE_READERS.values()]
    for read in readers:
        with pytest.raises(ConfigError, match=f"{re.escape(path)}, line 1: .*save the file as UTF-8$"):
            read(path if read in (password_of, curve.load_peers) else Path(path))


def test_a_data_key_may_have_quotes_like_a_pickle_key(saved):
    assert load_cipher(saved(f' "{SECRET}" '.encode())).key_id == load_cipher(saved(SECRET.encode())).key_id


def test_pem_files_are_utf_8(saved):
    words = "req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout -".split()
    pem = subprocess.run([program_or_skip("openssl"), *words], capture_output=True, text=True, check=True)
    path = saved(b"")
    files = {"cert": path, "key": path, "ca": path}
    loaders = [
        lambda: make_context(TlsSettings(listen="", host="", port=0, clients="required", **files)),
        lambda: etcd_client._tls_context(etcd_client.EtcdSettings(urls=(), **files)),
    ]
    for load_files in loaders:
        for form in FORMS.keys() - {"cr"}:
            saved(FORMS[form](pem.stdout))
            load_files()
        for encoding in ("utf-16", "utf-16-le", "utf-16-be"):
            saved(pem.stdout.encode(encoding))
            with pytest.raises(ConfigError, match=f"{re.escape(path)}.*saved as UTF-8"):
                load_files()
        saved((pem.stdout + textwrap.indent(pem.stdout, "  ")).encode())
        with pytest.raises(ConfigError, match=f"{re.escape(path)} has an indented PEM block"):
            load_files()


def test_an_acl_file_has_any_bytes_but_only_utf_8_passwords(saved):
    """ACL SAVE writes the first kind of line."""
    assert [*read_users(Path(saved(b"user ann on ~\xff* +get|a\0b\n")))] == ["ann"]
    with pytest.raises(ConfigError, match=r"line 1: .*save the file as UTF-8"):
        read_users(Path(saved("user ann on >pä\n".encode("cp1252"))))


@pytest.mark.parametrize("space", [" ", "\x1c", "\x85", "\xa0", "\u3000"], ids=ascii)
def test_no_acl_rule_has_a_character_at_which_its_file_is_split(space):
    for rule in ("~a{}+@all", "&a{}b", "+select|0{}+@all"):
        with pytest.raises(BadRule):
            User("ann").apply(rule.format(space))
    with pytest.raises(BadRule):
        check_name(f"ann{space}nopass")


@pytest.mark.parametrize(
    ("password", "warning"),
    [
        (b"two words", None),
        (b"#word", None),
        ("wörd".encode(), None),
        (b"word  ", "white space"),
        (b"\tword", "white space"),
        (b" ", "white space"),
        ("word\N{NO-BREAK SPACE}".encode(), "white space"),
        ("word\N{ZERO WIDTH SPACE}".encode(), "invisible"),
        (b"#\x01x", "invisible"),
        (b'"word"', "quotes"),
        (b"# to be filled in", "comment"),
    ],
)
def test_a_single_line_is_the_password_as_it_stands(saved, password, warning):
    path = saved(password + b"\n")
    assert password_of(path) == password.decode()
    found = findings(load({"resp_password_file": path}, environ={}))["doubtful_passwords"]
    assert [warning in each["text"] for each in found] == ([True] if warning else [])


@pytest.mark.parametrize("content", [b"", b"\n\n", b"old\nnew\n", b"# one\n#two\n", b"x" * 100_000], ids=len)
def test_an_ambiguous_password_file_is_refused(saved, content):
    with pytest.raises(ConfigError, match="must hold one line"):
        password_of(saved(content))


def test_the_server_and_doctor_warn_of_trailing_spaces(saved):
    path = saved("hunter2 \r\n".encode("utf-8-sig"))
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0", resp_password_file=path) as instance:
        (check,) = security_checks(instance.name, read_findings(instance.name, 60))
        for text in (instance.ready_line, instance.log(), str(check)):
            assert "white space" in text and path in text and "hunter2" not in text
        with redis.Redis("127.0.0.1", instance.resp_port, password="hunter2 ", retry=None) as client:
            assert client.ping()
            for password in ("hunter2", "\ufeffhunter2 "):
                with pytest.raises(redis.AuthenticationError):
                    client.auth(password)


def test_manifests_warn_of_trailing_spaces(saved, capsys):
    assert read_password(saved(b"word \n")) == b"word "
    assert "white space" in capsys.readouterr().err


@pytest.mark.slow
def test_etcd_takes_a_comment_and_still_a_password_of_several_lines(saved):
    users = {"root": "word", "whole": "# note\nword", "wrapped": "one\ntwo"}
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        etcdctl = ["etcdctl", f"--endpoints={etcd.option}", "--dial-timeout=60s", "--command-timeout=60s"]
        commands = [f"user|add|{name}:{password}" for name, password in users.items()]
        commands += ["role|add|root", *(f"user|grant-role|{name}|root" for name in users), "auth|enable"]
        for command in commands:
            subprocess.run([*etcdctl, *command.split("|")], check=True, capture_output=True)
        for name, text in (users | {"root": "# note\nword"}).items():
            client = etcd.client("/", user=name, password_file=saved(f"{text}\n".encode()))
            with contextlib.closing(client):
                assert client.probe(60) == ""
        with contextlib.closing(etcd.client("/", user="root", password_file=saved(b"word \n"))) as client:
            assert "white space" in client.probe(60)
