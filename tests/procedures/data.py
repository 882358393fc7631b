"""Data of every type, and a reading of all of them. Both use the native client, so they span a cluster."""

import shmcache
from tests.replication.pairs import wait_equal
from tests.support.collections import LATER
from tests.support.large_collections import TYPES, additions
from tests.support.values import value_of

WAIT_S = 60


def fill(node, label="first", databases=(0,)):
    """Adds keys, and changes or deletes some of an earlier call. Returns the `state`."""
    commands = [["SET", f"{label}:{number}", b"\0\xff%d" % number] for number in range(20)]
    for size, count in (("small", 3), ("large", 150)):
        for kind in TYPES:
            commands += additions(kind, f"{label}:{kind}:{size}", range(count), count)
    commands += [
        ["SET", f"{label}:long", label * 20_000, "PXAT", LATER],
        ["PEXPIREAT", f"{label}:list:large", LATER + 1],
        ["HPEXPIREAT", f"{label}:hash:small", LATER + 2, "FIELDS", 1, "001"],
        ["XGROUP", "CREATE", f"{label}:stream:large", "group", 0],
        ["XREADGROUP", "GROUP", "group", "reader", "COUNT", 2, "STREAMS", f"{label}:stream:large", ">"],
        ["RPUSH", "labels", label],
    ]
    for database in databases:
        with shmcache.connect(node.url, db=database, timeout=WAIT_S) as client:
            pipeline = client.pipeline(transaction=False)
            if earlier := client.lindex("labels", -1):
                pipeline.delete(earlier + b":0").delete(earlier + b":set:large").lpop(
                    earlier + b":list:large"
                )
            for command in commands:
                pipeline.execute_command(*command)
            pipeline.execute()
    return state(node)


def state(node):
    """(database, key) -> value, expiry time, and the expiry times of a hash's fields."""
    found = {}
    for database in range(16):
        with shmcache.connect(node.url, db=database, timeout=WAIT_S) as client:
            for key in client.keys("*"):
                value = value_of(client, key)
                assert value is not None, key
                fields = client.hpexpiretime(key, *sorted(value)) if isinstance(value, dict) else []
                found[database, key] = value, client.pexpiretime(key), fields
    return found


def fill_all(primary, *replicas):
    """As `fill`, and waits until the replicas have the data."""
    expected = fill(primary)
    wait_equal(primary, *replicas, seconds=WAIT_S)
    return expected
