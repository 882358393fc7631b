"""Programs that are not ours and that some tests need: found, or the reason why a test cannot run."""

import os
import shutil
from typing import NoReturn

import pytest

_SYSTEM_PATHS = os.pathsep.join(("/usr/local/sbin", "/usr/sbin", "/sbin"))
_PACKAGES = {
    "cc": "gcc",
    "chromedriver": "chromium-driver",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "go": "golang-go",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
    "nft": "nftables",
    "nsenter": "util-linux",
    "php-config": "php-dev",
    "promtool": "prometheus",
    "qemu-system-x86_64": "qemu-system-x86",
    "redis-benchmark": "redis-tools",
    "redis-cli": "redis-tools",
    "systemd-analyze": "systemd",
}


def find_program(name: str) -> str | None:
    """Path of an installed program, or None."""
    return shutil.which(name) or shutil.which(name, path=_SYSTEM_PATHS)


def skip_for_lack(what: str) -> NoReturn:
    """Skip a test that needs `what`, which also says how to get it. Under `.ci/run` the test fails instead."""
    (pytest.fail if os.environ.get("TESTS_NO_SKIPS") else pytest.skip)(f"needs {what}")


def program_or_skip(name: str) -> str:
    """Path of an installed program."""
    return find_program(name) or skip_for_lack(f"{name}: install Debian's package {_PACKAGES.get(name, name)}")
