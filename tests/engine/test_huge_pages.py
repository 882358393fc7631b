"""Huge pages for the data region: by the option `huge=` of its file system, or by MADV_COLLAPSE."""

import mmap
import os
import random
import re
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.engine.regions import Regions
from tests.engine.test_release import MB, blocks, settle
from tests.engine.test_release import regions as regions
from tests.support.instance import wait_until
from tests.support.small_disk import small_disk
from tests.support.tiers import scaled

MADV_COLLAPSE = 25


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


def huge_bytes(regions):
    pattern = rf" r--s .* {os.fstat(regions.data).st_ino} +/.*\n(?:.*\n)*?ShmemPmdMapped: +(\d+) kB"
    return sum(map(int, re.findall(pattern, Path("/proc/self/smaps").read_text()))) << 10


def gives_huge_pages():
    """Asks the kernel itself, so that a fault of the engine is no reason to skip."""
    with mmap.mmap(-1, 128 * MB, mmap.MAP_PRIVATE) as probe, suppress(OSError):
        probe[::MB] = bytes(128)
        probe.madvise(MADV_COLLAPSE)
        return (
            mmap.PAGESIZE == 4096
            and "[deny]" not in Path("/sys/kernel/mm/transparent_hugepage/shmem_enabled").read_text()
        )
    return False


def test_a_large_shard_gets_huge_pages_and_still_returns_its_memory(regions):
    owner, reader = regions.create(160 * MB), regions.reader()
    values = {str(number): bytes([number % 251]) * 100_000 for number in range(1200)}
    for restarts in (False, True):
        owner.enable_huge_pages()
        for key, value in values.items():
            owner.command("SET", key, value)
        if gives_huge_pages():
            wait_until(lambda: all(map(reader.get, values)) and huge_bytes(regions) > 100 * MB, 60)
        assert blocks(regions) <= owner.stats()["taken_bytes"] + MB
        if restarts:
            owner.close()
            owner = regions.attach()
            owner.enable_huge_pages()
        kept = dict(list(values.items())[::20])
        owner.command("DEL", *(values.keys() - kept.keys()))
        owner.configure(memory_bytes=10 * MB)
        settle(owner)
        assert blocks(regions) < 11 * MB
        assert {key: reader.get(key) for key in kept} == kept
        owner.configure(memory_bytes=160 * MB)
        settle(owner)
    owner.close()


def test_huge_pages_are_created_away_from_the_workers_core(regions):
    allowed = os.sched_getaffinity(0)
    if len(allowed) < 2 or not gives_huge_pages():
        pytest.skip("it needs two cores and huge pages")
    core, threads_before = min(allowed), set(os.listdir("/proc/self/task"))
    with closing(regions.create(160 * MB)) as owner:
        owner.enable_huge_pages()
        [thread] = map(int, set(os.listdir("/proc/self/task")) - threads_before)

        def avoids_the_core_during_growth():
            owner.command("FLUSHALL")
            owner.configure(memory_bytes=10 * MB)
            settle(owner)
            owner.configure(memory_bytes=160 * MB)
            for key in range(1200):
                owner.command("SET", key, bytes(100_000))
                if os.sched_getaffinity(thread) == allowed - {core}:
                    return True
            return False

        os.sched_setaffinity(0, {core})
        try:
            wait_until(avoids_the_core_during_growth, 60)
        finally:
            os.sched_setaffinity(0, allowed)
        wait_until(lambda: os.sched_getaffinity(thread) == allowed, 60)


@pytest.mark.slow
@pytest.mark.parametrize("largest", [30_000, 1_000_000])
def test_a_full_cache_with_mixed_sizes_keeps_its_huge_pages(regions, largest):
    chance, sizes, written = random.Random(0), {}, 0
    with closing(regions.create(400 * MB, policy="allkeys-lru")) as owner:
        owner.enable_huge_pages()
        while written < scaled(800, 1200) * MB:
            size = sizes[key := str(len(sizes))] = int(1000 * (largest / 1000) ** chance.random())
            owner.command("SET", key, key.encode().ljust(size))
            if written // MB != (written := written + size) // MB:
                assert blocks(regions) <= 420 * MB
                settle(owner)
        reader = regions.reader()
        assert all(reader.get(key) in (None, key.encode().ljust(size)) for key, size in sizes.items())
        if gives_huge_pages():
            wait_until(
                lambda: sum(bool(reader.get(key)) for key in sizes) and huge_bytes(regions) > 300 * MB, 60
            )
