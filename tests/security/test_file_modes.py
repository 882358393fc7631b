"""Sockets and exports are private under any umask."""

import grp
import os
import stat

import pytest

from tests.support.instance import running_instance
from tests.support.words import in_process

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def open_umask():
    before = os.umask(0o002)
    yield
    os.umask(before)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("has_group", [False, True])
def test_sockets_are_open_only_to_the_user_and_the_named_group(tmp_path, has_group):
    options = {"group": grp.getgrgid(os.getgid()).gr_name} if has_group else {}
    with running_instance(
        channels=True, resp="127.0.0.1:0", data_dir=tmp_path, ephemeral=False, **options
    ) as instance:
        modes = {path.name: mode(path) for path in instance.folder.iterdir() if path.is_socket()}
    assert {name.split(".")[1] for name in modes} >= {"w0", "router", "hub", "keeper", "gateway0"}
    shared = {name: 0o620 if name.endswith(".bell") else 0o660 for name in modes}
    assert modes == (shared if has_group else dict.fromkeys(modes, 0o600))


def test_an_export_is_private_also_after_a_killed_one(tmp_path, capsys):
    (tmp_path / "second.unfinished").write_text("left over")
    with running_instance() as instance:
        for name in ("first", "second"):
            assert in_process(capsys, "snapshot", "export", tmp_path / name, instance.name).returncode == 0
    assert {path.name: mode(path) for path in tmp_path.iterdir()} == {"first": 0o600, "second": 0o600}
