"""Huge pages for the data region, by the option `huge=` of its file system."""

import os
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.engine.regions import Regions
from tests.support.small_disk import small_disk


def huge_bytes_of_a_reader(huge: str) -> int:
    with small_disk(64 << 20) as disk:
        if subprocess.run(["mount", "-o", f"remount,huge={huge}", disk.folder], check=False).returncode:
            pytest.skip("the kernel has no transparent huge pages")
        fds = [os.open(disk.folder / part, os.O_RDWR | os.O_CREAT) for part in ("data", "hints", "log")]
        with closing(Regions(*fds)) as regions, closing(regions.create()) as owner:
            reader = regions.reader()
            for key in range(80):
                owner.command("SET", key, bytes(100_000))
                assert reader.get(str(key)) == bytes(100_000)
            pattern = rf" r--s .* {disk.folder}/data\n(?:.*\n)*?ShmemPmdMapped: +(\d+) kB"
            return sum(map(int, re.findall(pattern, Path("/proc/self/smaps").read_text()))) << 10


@pytest.mark.slow
def test_a_mount_that_waits_for_advice_gives_huge_pages():
    """It is a long test because it needs unfragmented memory."""
    if huge_bytes_of_a_reader("within_size") < 8 << 20:
        pytest.skip("the host gives no huge pages")
    assert huge_bytes_of_a_reader("advise") >= 8 << 20
