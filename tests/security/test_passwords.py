"""A password or an ACL file protects every way to the data, and each refusal names a remedy that works."""

import psutil
import pytest
import redis

import shmcache
from shmcache.persistence.archive import Archive
from shmcache.protocol.connections import curve
from shmcache.protocol.connections.command_line import without_passwords
from tests.support.instance import running_instance

RESP = {"resp": "127.0.0.1:0"}


def refusal(**options):
    with pytest.raises(AssertionError, match="did not become ready") as refused:
        with running_instance(**RESP, **options):
            pass
    return str(refused.value)


def accepts(instance, password):
    with redis.Redis(port=instance.resp_port, password=password, retry=None) as client:
        try:
            return client.ping()
        except redis.AuthenticationError:
            return False


@pytest.mark.parametrize("text", [None, "# user default on >a\n"])
def test_an_acl_file_without_users_does_not_open_the_port(tmp_path, text):
    path, password = tmp_path / "users.acl", tmp_path / "password"
    if text is not None:
        path.write_text(text)
    assert "--resp-password-file FILE and run ACL SAVE" in refusal(resp_acl_file=path)
    password.touch(0o600)
    password.write_text("first")
    with running_instance(**RESP, resp_acl_file=path, resp_password_file=password) as instance:
        with redis.Redis(port=instance.resp_port, password="first") as client:
            client.acl_save()
    with running_instance(**RESP, resp_acl_file=path) as instance:
        assert accepts(instance, "first") and not accepts(instance, None)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("rules", ["on >saved", "on nopass", "off >changed"])
def test_a_password_that_the_acl_file_contradicts_is_refused(tmp_path, rules):
    (path := tmp_path / "users.acl").write_text(f"user default {rules} ~* +@all\n")
    text = refusal(resp_acl_file=path, resp_password="changed")
    assert "remove that line" in text and "changed" not in text
    # The second file is in the middle of a change of the password.
    for lines in ("", "user default on >saved >changed ~* +@all\n"):
        path.write_text(lines)
        with running_instance(**RESP, resp_acl_file=path, resp_password="changed") as instance:
            assert accepts(instance, "changed") and not accepts(instance, None)


def test_a_password_protects_the_native_port_on_loopback_too(tmp_path):
    options = {"listen": "tcp://127.0.0.1:0", "resp_password": "hunter2"}
    assert "shmcache keys generate server" in refusal(**options)
    for name in ("server", "client"):
        curve.generate(tmp_path, name)
    keys = {"server_key": tmp_path / "server.key", "authorized": tmp_path}
    with running_instance(**RESP, **options, **keys) as instance:
        url = instance.options["listen"]
        with pytest.raises(shmcache.ShmcacheError), shmcache.connect(url, timeout=1) as client:
            client.set("key", "value")
        own = {"server_key": str(tmp_path / "server.pub"), "client_key": str(tmp_path / "client.key")}
        with shmcache.connect(url, **own) as client:
            assert client.get("key") is None


@pytest.mark.parametrize("module", ["shmcache.server", "shmcache.cli"])
def test_no_process_shows_the_password(module):
    # A prefix gives the server an interpreter of its own, with this command line.
    prefix = [
        "sh",
        "-c",
        f'python=$1; shift 4; exec "$python" -P -m {module} {"serve" * ("cli" in module)} "$@"',
        "sh",
    ]
    with running_instance(**RESP, resp_password="hunter2", prefix=prefix) as instance:
        supervisor = psutil.Process(instance.pid)
        lines = [" ".join(one.cmdline()) for one in (supervisor, *supervisor.children())]
        assert "--resp-password=***" in lines[0] and "hunter2" not in "".join(lines)
        assert accepts(instance, "hunter2")


def test_passwords_are_hidden_in_options_and_urls():
    words = ["--resp-sentinel-password", "a b", "--resp-password-file", "f", "redis://me:p@s/s@host:1/0"]
    assert without_passwords([*words, "unix:///s?db=1&password=p&x=y", "tcp://host:1"]) == [
        *("--resp-sentinel-password", "***", "--resp-password-file", "f", "redis://me:***@host:1/0"),
        *("unix:///s?db=1&password=***&x=y", "tcp://host:1"),
    ]


def test_an_archive_in_a_directory_is_private(tmp_path):
    (source := tmp_path / "source").write_bytes(b"data")
    (tmp_path / "earlier/log").mkdir(0o755, parents=True)
    for name in ("new", "earlier"):
        archive = Archive(f"file://{tmp_path / name}", retries=0, create=True)
        archive.put("log/one", b"data")
        archive.create("owner", b"data")
        archive.put_file("snapshots/1/shard", source)
    paths = [tmp_path / "new", *tmp_path.glob("*/**/*")]
    assert len(paths) == 13 and not [path for path in paths if path.stat().st_mode & 0o077]
