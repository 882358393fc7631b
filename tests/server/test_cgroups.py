"""What a container or unit may use, as the kernel's files of both versions say it."""

import re
from pathlib import Path

import pytest

from cli.doctor.checks import check_allowance
from cli.doctor.instance_checks import Demand, check_memory
from shmcache.config import load
from shmcache.server.supervisor.cgroups import Allowance, allowance
from shmcache.server.supervisor.plan import make_plan
from tests.persistence.calls import refusal
from tests.support.instance import instance_folder


def host(folder: Path, groups: str, mounts: list[tuple[str, str, str, str]], files: dict[str, str]) -> Path:
    """A /proc/self for these mounts (root, folder below `folder`, type, options) and files."""
    for name, text in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    (folder / "cgroup").write_text(groups)
    lines = [f"30 23 0:26 {root} {folder / point} rw,relatime - {kind} {kind} rw,{options}" for root, point, kind, options in mounts]
    (folder / "mountinfo").write_text("\n".join(["22 1 8:1 / / rw - ext4 /dev/sda1 rw", *lines]) + "\n")
    return folder


V2 = [("/", "all", "cgroup2", "nsdelegate")]


def test_version_2_nested(tmp_path: Path) -> None:
    """The least of all levels holds: a slice above the unit, too."""
    files = {
        "all/a.slice/cpu.max": "150000 100000", "all/a.slice/memory.max": "max",
        "all/a.slice/b.service/cpu.max": "max 100000", "all/a.slice/b.service/memory.max": str(300 << 20),
        "all/cgroup.controllers": "cpu memory",
    }  # fmt: skip
    assert allowance(host(tmp_path, "0::/a.slice/b.service\n", V2, files)) == Allowance(1.5, 300 << 20)


def test_version_1_in_a_container(tmp_path: Path) -> None:
    """It sees the host's path of its group, and that group as the root of the mount."""
    mounts = [("/docker/1f", "c p u", "cgroup", "cpu,cpuacct"), ("/docker/1f", "memory", "cgroup", "memory")]
    files = {"c p u/cpu.cfs_quota_us": "50000", "c p u/cpu.cfs_period_us": "100000", "memory/memory.limit_in_bytes": str(1 << 30)}
    proc = host(tmp_path, "4:memory:/docker/1f\n3:cpu,cpuacct:/docker/1f\n0::/\n", mounts, files)
    (proc / "mountinfo").write_text((proc / "mountinfo").read_text().replace("c p u", r"c\040p\040u"))
    assert allowance(proc) == Allowance(0.5, 1 << 30)


@pytest.mark.parametrize("files", [{}, {"m/memory.limit_in_bytes": "9223372036854771712", "all/cpu.max": "max 100000"}])
def test_no_limits(files: dict[str, str], tmp_path: Path) -> None:
    mounts = [*V2, ("/", "m", "cgroup", "memory")]
    assert allowance(host(tmp_path, "2:memory:/\n0::/\n", mounts, files)) == Allowance(None, None)
    assert allowance(tmp_path / "nothing") == Allowance(None, None)


V1 = [("/ecs/task/1f", "m", "cgroup", "memory")]
NONE_V1 = "9223372036854771712"


@pytest.mark.parametrize(
    ("files", "megabytes", "setting"),
    [
        ({"m/memory.limit_in_bytes": NONE_V1, "m/memory.stat": f"rss 1\nhierarchical_memory_limit {512 << 20}\nhierarchical_memsw_limit 9"}, 512, "MemoryMax"),
        ({"m/memory.limit_in_bytes": str(256 << 20), "m/memory.stat": f"hierarchical_memory_limit {NONE_V1}"}, 256, "MemoryMax"),
        ({"all/a/b/memory.max": "max", "all/a/b/memory.high": str(300 << 20)}, 300, "MemoryHigh"),
        ({"all/a/b/memory.max": str(900 << 20), "all/a/b/memory.high": "max", "all/a/memory.high": str(400 << 20)}, 400, "MemoryHigh"),
        ({"all/a/memory.max": str(200 << 20), "all/a/b/memory.high": str(300 << 20), "all/a/b/memory.stat": "anon 0"}, 200, "MemoryMax"),
        ({"all/a/b/memory.max": "unreadable", "all/a/b/memory.high": str(300 << 20)}, 300, "MemoryHigh"),
    ],
)
def test_the_lowest_memory_limit_holds(files: dict[str, str], megabytes: int, setting: str, tmp_path: Path) -> None:
    """ECS limits a parent that the container cannot see; systemd recommends MemoryHigh."""
    found = allowance(host(tmp_path, "4:memory:/ecs/task/1f\n0::/a/b\n", [*V1, *V2], files))
    assert found.memory_bytes == megabytes << 20
    remedy = check_memory("x", Demand(1 << 30, 0, 1, 1), found.memory_bytes, 0, "x.service", found.memory_setting)
    assert f" {setting}=" in remedy.command


def test_what_follows() -> None:
    """Workers, the start and `doctor` go by it."""
    options, cores = load({"memory": "1GB", "pin": "yes"}, environ={}), {0, 1, 2, 3}
    for quota, workers in ((None, 4), (0.5, 1), (2.5, 2), (9.0, 4)):
        assert make_plan(options, cores, Path("/tmp/x"), -1, 1, quota_cores=quota).workers == workers
    assert make_plan(load({"workers": "2", "pin": "yes"}, environ={}), cores, Path("/tmp/x"), -1, 1, taken={0, 2}).cores == (1, 3)
    assert make_plan(load({"workers": "2"}, environ={}), cores, Path("/tmp/x"), -1, 1).cores == ()
    assert check_allowance(None, 4, 1 << 30, 4 << 30).level == "warn"
    assert check_allowance(None, 4, None, 4 << 30).level == "ok"


@pytest.mark.slow
def test_the_start_refuses_what_doctor_would(tmp_path: Path) -> None:
    """The kernel killed this instance as it filled."""
    hook = "from shmcache.server.supervisor import cgroups as c; import dataclasses as d\n"
    hook += "c.allowance = lambda real=c.allowance: d.replace(real(), memory_bytes=384 << 20)"
    (tmp_path / "sitecustomize.py").write_text(hook)
    options = {"workers": 2, "memory": "256MB", "log_size": "16MB", "aof": "everysec", "data_dir": tmp_path / "data"}
    with instance_folder(environment={"PYTHONPATH": str(tmp_path)}, **options) as instance:
        message = refusal(instance)
        assert "MemoryMax" in message
        fitting = int(re.search(r"lower --memory to (\d+)MB", message)[1])
        others = len(instance.start(memory=f"{fitting}MB").child_pids()) - 1
        levels = [check_memory("x", Demand(size << 20, 32 << 20, 2, others), 384 << 20, 0, "").level for size in (fitting, fitting + 1)]
        assert levels == ["ok", "fail"]
