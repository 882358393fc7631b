"""What is written together is seen together, by whatever way it is read from shared memory."""

from typing import Any

import pytest

import shmcache
from tests.support.halves import TOGETHER, TRANSACTION, halves, writing
from tests.support.instance import RunningInstance, running_instance
from tests.support.tiers import scaled

KILLS = scaled(6, 10)
SECONDS = scaled(0.4, 1.0)


def ways(cache: Any, keys: list[str]) -> dict[str, tuple[int, int]]:
    """What `halves` finds by each way to read; the keys one after the other in both directions."""
    pipeline = cache.pipeline(transaction=False)

    def piped(order: list[str]) -> list[Any]:
        for key in order:
            pipeline.get(key).exists(key)
        return list(pipeline.execute()[::2])

    back = keys[::-1]
    return {
        "mget": halves(lambda: cache.mget(keys), together=True, seconds=SECONDS),
        "get": halves(lambda: [cache.get(keys[0]), cache.get(keys[-1])], together=False, seconds=SECONDS),
        "back": halves(lambda: [cache.get(keys[-1]), cache.get(keys[0])], together=False, seconds=SECONDS),
        "pipeline": halves(lambda: piped(keys), together=False, seconds=SECONDS),
        "pipeline back": halves(lambda: piped(back), together=False, seconds=SECONDS),
    }


@pytest.mark.slow
def test_mset(one_worker: RunningInstance) -> None:
    """Beside somebody who sets 52 keys: MGET sees one number, and who reads one key after the other never an older one."""
    keys = [f"whole{number}" for number in range(52)]
    with writing(TOGETHER, one_worker, keys), shmcache.connect(one_worker.url) as cache:
        found = ways(cache, keys)
    print(found)
    assert not any(wrong for wrong, _ in found.values()), found


@pytest.mark.slow
@pytest.mark.parametrize("program", [TOGETHER, TRANSACTION], ids=["mset", "transaction"])
def test_several_shards(three_workers: RunningInstance, program: str) -> None:
    """The same of keys in several shards."""
    keys = [f"whole{number}" for number in range(6)]
    with writing(program, three_workers, keys), shmcache.connect(three_workers.url) as cache:
        found = ways(cache, keys)
    print(found)
    assert not any(wrong for wrong, _ in found.values()), found


@pytest.mark.slow
def test_kills() -> None:
    """Nor is half of a command seen when a worker is killed in the middle of it: before its successor is there, while it begins, and afterwards."""
    keys = [f"whole{number}" for number in range(40)]
    with running_instance(workers=2) as instance, writing(TOGETHER, instance, keys), shmcache.connect(instance.url, timeout=30) as cache:
        found, killed = [], [-1, -1]
        for number in range(KILLS):
            shard = number % 2
            instance.wait_healed(shard, killed[shard])
            killed[shard] = instance.kill_worker(shard)
            found.append(halves(lambda: cache.mget(keys), together=True, seconds=0.2))
            found.append(halves(lambda: [cache.get(keys[0]), *map(cache.get, keys[-5:])], together=False, seconds=0.2))
    print(found)
    assert not any(wrong for wrong, _ in found), found
