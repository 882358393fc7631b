"""What is written together is seen together by Redis clients, too."""

from collections.abc import Iterator
from typing import Any

import pytest
import redis

import shmcache
from tests.support.halves import FIELDS, TOGETHER, TRANSACTION, halves, writing
from tests.support.instance import RunningInstance
from tests.support.tiers import scaled

SECONDS = scaled(0.4, 1.0)


@pytest.fixture
def reader(instance: RunningInstance) -> Iterator[Any]:
    with redis.Redis(port=instance.resp_port) as found:
        yield found


@pytest.mark.slow
@pytest.mark.parametrize(("program", "tag"), [(TOGETHER, "{t}"), (TOGETHER, ""), (TRANSACTION, "")], ids=["one-shard", "mset", "transaction"])
def test_reads(instance: RunningInstance, reader: Any, program: str, tag: str) -> None:
    """MGET, and GETs in a pipeline in either direction, beside somebody who sets all keys, of one shard or two, to one number."""
    keys = [f"{tag}whole{number}" for number in range(52 if tag else 6)]
    pipeline = reader.pipeline(transaction=False)

    def piped(order: list[str]) -> list[Any]:
        for key in order:
            pipeline.get(key)
        return list(pipeline.execute())

    with writing(program, instance, keys):
        found = {
            "mget": halves(lambda: reader.mget(keys), together=True, seconds=SECONDS),
            "get": halves(lambda: [reader.get(keys[0]), reader.get(keys[-1])], together=False, seconds=SECONDS),
            "pipeline": halves(lambda: piped(keys), together=False, seconds=SECONDS),
            "pipeline back": halves(lambda: piped(keys[::-1]), together=False, seconds=SECONDS),
        }
    print(found)
    assert not any(wrong for wrong, _ in found.values()), found


@pytest.mark.slow
@pytest.mark.parametrize("count", [40, 2000])
def test_fields_of_a_large_hash(instance: RunningInstance, reader: Any, count: int) -> None:
    """Each field is a separate entry. Above 1,000 fields, HSET does not write them as one group."""
    reader.hset("large", mapping=dict.fromkeys(range(5000), 0))
    written = [f"field{number}" for number in range(count)]
    fields = written[:: count // 40]
    with writing(FIELDS, instance, written), shmcache.connect(instance.url) as local:
        found = {
            "by RESP": halves(lambda: reader.hmget("large", fields), together=True, seconds=SECONDS),
            "from memory": halves(lambda: local.hmget("large", fields), together=True, seconds=SECONDS),
        }
    assert not any(wrong for wrong, _ in found.values()), found
