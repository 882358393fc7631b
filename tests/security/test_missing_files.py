"""A security option that names a missing file stops the start, or causes warnings that name similar files."""

import json
import sys

import pytest
import redis

from shmcache.config import OPTIONS, load
from shmcache.server.supervisor.security_findings import missing_files
from tests.support import preloaded
from tests.support.instance import running_instance

FILE_OPTIONS = [
    option.name
    for option in OPTIONS
    if option.name.endswith(("_file", "_key", "_keys", "_cert", "_ca")) or option.name == "authorized"
]


@pytest.mark.parametrize("option", FILE_OPTIONS)
def test_every_security_file_is_checked(option, tmp_path):
    (tmp_path / "secret.txt").touch()
    (tmp_path / "unrelated").touch()
    (found,) = missing_files(load({option: str(tmp_path / "secrte.txt")}, environ={}))
    assert found["text"].endswith(f"does not exist; similar files: {tmp_path}/secret.txt")
    assert not missing_files(load({option: str(tmp_path / "secret.txt")}, environ={}))


def test_a_dangling_link_is_missing_and_a_literal_key_is_no_file(tmp_path):
    (tmp_path / "users.acl").symlink_to(tmp_path / "nowhere")
    options = {"resp_acl_file": str(tmp_path / "users.acl"), "peer_keys": "0" * 40}
    (found,) = missing_files(load(options, environ={}))
    assert found["text"].endswith("users.acl does not exist")


def acl_checks(instance):
    command = [sys.executable, "-m", "shmcache.cli", "doctor", instance.name, "--json"]
    checks = json.loads(preloaded.run(command, capture_output=True, check=False).stdout)["checks"]
    return [check for check in checks if check["name"].startswith("--resp-acl-file")]


@pytest.mark.slow
def test_terminal_log_and_doctor_warn_until_the_acl_file_is_saved(tmp_path):
    (tmp_path / "users.acl").write_text("user default off\n")
    options = {"resp_acl_file": str(tmp_path / "user.acl"), "resp_password": "first"}
    with running_instance(resp="127.0.0.1:0", **options) as instance:
        (check,) = acl_checks(instance)
        assert check["level"] == "warn"
        for text in (instance.ready_line, instance.log(), check["finding"]):
            assert "only the user `default`" in text
            assert f"similar files: {tmp_path}/users.acl" in text
        with redis.Redis(port=instance.resp_port, password="first") as client:
            client.acl_save()
        assert not acl_checks(instance)
