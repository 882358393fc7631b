"""The doctor's checks: each level from facts alone."""

from pathlib import Path

import pytest

from shmcache.cli.doctor import checks, facts

GIB = 1 << 30


def test_a_containers_default_space_fails_with_the_remedy():
    """64 MB of /dev/shm is named as the container default, with the flag that changes it."""
    check = checks.check_space(64 << 20, 60 << 20)
    assert check.level == "fail"
    assert "--shm-size" in check.advice


@pytest.mark.parametrize(("free", "level"), [(GIB, "ok"), (1 << 20, "warn")])
def test_little_free_space_warns(free: int, level: str):
    """A large /dev/shm that is nearly full is a warning."""
    assert checks.check_space(4 * GIB, free).level == level


@pytest.mark.parametrize(
    ("setting", "uid", "lingering", "level"),
    [(None, 1000, False, "ok"), ("no", 1000, False, "ok"), ("yes", 0, False, "ok"), ("yes", 1000, True, "ok"), ("yes", 1000, False, "fail")],
)  # fmt: skip
def test_remove_ipc_concerns_ordinary_users_that_log_out(setting: str | None, uid: int, lingering: bool, level: str):
    """Only RemoveIPC=yes with an ordinary user who does not linger deletes regions."""
    assert checks.check_remove_ipc(setting, uid, lingering).level == level


@pytest.mark.parametrize(
    ("kernel", "mount", "level"),
    [("always [advise] never", None, "warn"), ("always [never]", "always", "ok"), ("[force] never", None, "ok"), ("[deny] never", "always", "warn"), ("[never]", "within_size", "ok"), ("[never]", "advise", "ok"), (None, None, "warn")],
)  # fmt: skip
def test_huge_pages_follow_the_mount_unless_the_kernel_overrules(kernel: str | None, mount: str | None, level: str):
    """/dev/shm's huge= decides; force and deny of the kernel overrule it."""
    assert checks.check_huge_pages(kernel, mount).level == level


def test_a_kernel_that_can_collapse_needs_no_mount_option():
    assert checks.check_huge_pages("[never]", None, can_collapse=True).level == "ok"
    assert checks.check_huge_pages("[deny]", None, can_collapse=True).level == "warn"
    assert "no MADV_COLLAPSE" in checks.check_huge_pages("[never]", None).finding


def test_page_tables_grow_with_clients_and_data():
    """2 MiB for each client and GiB, unless /dev/shm has huge pages."""
    without, with_huge = (checks.check_huge_pages("[never]", mount) for mount in (None, "within_size"))
    large = checks.check_page_tables([(200, 128 * GIB), (1, GIB)], 4096, without)
    assert (large.level, large.command) == ("warn", "mount -o remount,huge=within_size /dev/shm")
    assert "51202 MB for 201 client" in large.finding
    assert checks.check_page_tables([(4, 128 * GIB)], 4096, without).level == "ok"
    assert checks.check_page_tables([(200, 128 * GIB)], 4096, with_huge).level == "ok"


def test_logind_is_read_as_it_reads_itself(tmp_path: Path):
    """The first main file, then drop-ins of all folders by name; a name in a stronger folder hides the others."""

    def write(path: str, text: str) -> None:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    assert facts.remove_ipc_setting(tmp_path) is None
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    assert facts.remove_ipc_setting(tmp_path) == "yes"
    write("usr/lib/systemd/logind.conf", "[Login]\nRemoveIPC=no\n")
    assert facts.remove_ipc_setting(tmp_path) == "no"
    write("etc/systemd/logind.conf", "[Login]\n#RemoveIPC=no\n")
    assert facts.remove_ipc_setting(tmp_path) == "yes"
    write("usr/lib/systemd/logind.conf.d/50-vendor.conf", "[Login]\nRemoveIPC = no\n")
    assert facts.remove_ipc_setting(tmp_path) == "no"
    write("run/systemd/logind.conf.d/60-later.conf", "[Login]\nRemoveIPC=yes\n")
    assert facts.remove_ipc_setting(tmp_path) == "yes"
    write("etc/systemd/logind.conf.d/60-later.conf", "")
    assert facts.remove_ipc_setting(tmp_path) == "no"


def test_limits_clock_kernel_layout_and_workers():
    """Each of the small checks tells good from bad."""
    assert checks.check_open_files(1024, 1024).level == "fail"
    assert checks.check_open_files(1024, 65536).level == "ok"
    assert checks.check_memlock(-1).level == "ok"
    assert checks.check_clock("tsc", 0.0, 0.1, 0.1).level == "fail"
    assert checks.check_clock("tsc", 1.8e9, 1.8e9 + 5, 0.1).level == "warn"
    assert checks.check_clock("hpet", 1.8e9, 1.8e9 + 0.1, 0.1).level == "warn"
    assert checks.check_clock("tsc", 1.8e9, 1.8e9 + 0.1, 0.1).level == "ok"
    assert checks.check_kernel("4.19.0-1").level == "warn"
    assert checks.check_kernel("6.1.0-18-amd64").level == "ok"
    assert checks.check_layout("r", 2, 1).level == "fail"
    assert checks.check_layout("r", None, 1).level == "warn"
    assert checks.check_stale("x", False, 1 << 20).level == "warn"
    assert checks.check_workers("x", 8, 2).level == "warn"


def test_mount_options_are_those_of_the_last_mount_on_the_point(tmp_path, monkeypatch):
    """/proc/mounts lists covered mounts too; the last one counts."""
    mounts = "tmpfs /dev/shm tmpfs rw,huge=never 0 0\ntmpfs /dev/shm tmpfs rw,huge=always,inode64 0 0\n"
    (tmp_path / "self").mkdir()
    (tmp_path / "self/mounts").write_text(mounts)
    monkeypatch.setattr(facts.psutil, "PROCFS_PATH", str(tmp_path))
    assert facts.mount_option("/dev/shm", "huge") == "always"
    assert facts.mount_option("/tmp", "huge") is None
