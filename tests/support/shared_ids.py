"""Large collections of all five types that share their ids across shards.

`python -m tests.support.shared_ids DIRECTORY`, run with release 2663ed6, wrote `tests/fixtures/shared-ids`.
The keys of group `saved` are in its snapshot, and those of group `logged` only in its append-only file.
"""

import itertools
import sys
from pathlib import Path

import shmcache
from cli.snapshot.command import save
from shmcache._engine import SLOT_COUNT, key_slot
from tests.support.instance import running_instance

FIXTURE = Path(__file__).parent.parent / "fixtures/shared-ids"
WORKERS = 3
TYPES = ("hash", "set", "zset", "list", "stream")
GROUPS = ("saved", "logged")


def keys_of(group, kind):
    """One key in each of three shards. The hash tag lets a test rename a key within its slot."""
    names = (f"{{{group}:{kind}:{number}}}" for number in itertools.count())
    return [
        next(name for name in names if key_slot(name.encode()) * WORKERS // SLOT_COUNT == shard)
        for shard in range(WORKERS)
    ]


def elements_of(key):
    """Elements that are longer than `--*-compact-bytes` and that name their key."""
    return [f"{key} {number} ".ljust(70, ".").encode() for number in range(4)]


def add(client, kind, key, number, element):
    """Hash fields, scores and stream ids are the same for all keys, so that a merge overwrites them."""
    match kind:
        case "hash":
            client.hset(key, f"field {number}", element)
        case "set":
            client.sadd(key, element)
        case "zset":
            client.zadd(key, {element: number})
        case "list":
            client.rpush(key, element)
        case "stream":
            client.xadd(key, {"value": element}, id=f"{number + 1}-0")


def read(client, kind, key):
    """The elements in the order in which `add` got them. Also checks the reported length."""
    match kind:
        case "hash":
            found, length = [value for _, value in sorted(client.hgetall(key).items())], client.hlen(key)
        case "set":
            found, length = sorted(client.smembers(key)), client.scard(key)
        case "zset":
            found, length = client.zrange(key, 0, -1), client.zcard(key)
        case "list":
            found, length = client.lrange(key, 0, -1), client.llen(key)
        case "stream":
            found, length = [fields[b"value"] for _, fields in client.xrange(key)], client.xlen(key)
    assert length == len(found), key
    return found


def create(client, group):
    """One transaction per type, in which all shards use the same stamps."""
    for kind in TYPES:
        with client.pipeline(transaction=True) as transaction:
            for key in keys_of(group, kind):
                for number, element in enumerate(elements_of(key)):
                    add(transaction, kind, key, number, element)
            transaction.execute()


def main(directory):
    with (
        running_instance(workers=WORKERS, data_dir=directory, aof="always") as instance,
        shmcache.connect(instance.url) as client,
    ):
        create(client, "saved")
        save(instance.name)
        create(client, "logged")


if __name__ == "__main__":
    main(sys.argv[1])
