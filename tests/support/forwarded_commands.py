"""Commands that must work at a forwarding replica as at its primary. Each result is read back at once."""

import threading
import uuid
from itertools import pairwise

import pytest
import redis

import shmcache
from shmcache.errors import ResponseError, WatchError

KEYS = [f"key:{number}" for number in range(12)]
COPY_ALL = "for i = 2, #KEYS do redis.call('SET', KEYS[i], redis.call('GET', KEYS[1])) end return #KEYS"
LIBRARY = """#!lua name={name}
redis.register_function('{name}_set', function(keys, args)
  for _, key in ipairs(keys) do redis.call('SET', key, args[1]) end
  return #keys
end)
redis.register_function{{function_name='{name}_get', flags={{'no-writes'}}, callback=function(keys)
  return redis.call('MGET', unpack(keys))
end}}"""


def check_commands(client):
    assert client.msetnx(dict.fromkeys(KEYS, 1))
    assert not client.msetnx({"other": 1, KEYS[5]: 2})
    assert client.mget([*KEYS, "other"]) == [b"1"] * len(KEYS) + [None]
    for source, target in pairwise(KEYS):
        assert client.rename(source, target)
        assert client.mget(source, target) == [None, b"1"]
    assert client.delete(*KEYS) == 1
    for number, key in enumerate(KEYS):
        client.sadd(key, number)
    for target in "abcdef":
        assert client.sunionstore(target, KEYS) == len(KEYS)
        assert client.scard(target) == len(KEYS)


def check_transactions(client):
    pipeline = client.pipeline(transaction=True)
    for key in KEYS:
        pipeline.incr(key)
    assert pipeline.mget(KEYS).execute() == [1] * len(KEYS) + [[b"1"] * len(KEYS)]
    client.hset("large", mapping=dict.fromkeys(range(2000), 1))
    for changed in (KEYS[1], "large", "missing", None):
        with client.pipeline(transaction=True) as pipeline:
            pipeline.watch(*KEYS[:6], "large", "missing")
            if changed is not None:
                client.hincrby(changed, 1) if changed == "large" else client.incr(changed)
            pipeline.multi()
            pipeline.mset(dict.fromkeys(KEYS[6:], "new"))
            if changed is None:
                assert pipeline.execute() == [True]
            else:
                with pytest.raises((WatchError, redis.WatchError)):
                    pipeline.execute()
        assert client.mget(KEYS[6:]) == [b"1" if changed else b"new"] * 6


def check_scripts(client):
    unique = f"n{uuid.uuid4().hex}"
    sha = client.script_load(f"{COPY_ALL} --{unique}")
    assert client.script_exists(sha) == [True]
    client.set(KEYS[0], "first")
    assert client.evalsha(sha, len(KEYS), *KEYS) == len(KEYS)
    assert client.mget(KEYS) == [b"first"] * len(KEYS)
    # Keys that a script does not declare may be in any shard.
    for key in KEYS:
        client.eval("redis.call('SET', ARGV[1], 'second')", 0, key)
        assert client.get(key) == b"second"
    text = f"return redis.call('GET', KEYS[1]) --{unique}"
    assert client.eval(text, 1, KEYS[0]) == b"second"
    assert client.evalsha_ro(client.register_script(text).sha, 1, KEYS[0]) == b"second"
    client.function_load(LIBRARY.format(name=unique))
    assert client.fcall(f"{unique}_set", len(KEYS), *KEYS, "third") == len(KEYS)
    assert client.fcall_ro(f"{unique}_get", len(KEYS), *KEYS) == [b"third"] * len(KEYS)
    client.function_delete(unique)
    client.script_flush()
    with pytest.raises((ResponseError, redis.exceptions.NoScriptError)):
        client.evalsha(sha, 1, KEYS[0])


def check_sweeps(client):
    for flush in (client.flushdb, client.flushall):
        client.mset(dict.fromkeys(KEYS, 1))
        flush()
        assert client.dbsize() == 0


def check_blocking(client, primary_url):
    with shmcache.connect(primary_url, timeout=30) as other:
        for source, target in zip(KEYS[:3], KEYS[6:], strict=False):
            pusher = threading.Timer(0.02, other.rpush, (source, "job"))
            pusher.start()
            assert client.blmove(source, target, 30) == b"job"
            pusher.join()
            assert client.lrange(target, 0, -1) == [b"job"]
            assert tuple(client.blpop(KEYS, 30)) == (target.encode(), b"job")


def check_wait(client):
    client.set("key", 1)
    assert client.wait(1, 20_000) == 1
    assert client.wait(3, 50) < 3


def check_all(client, primary_url):
    for check in (check_commands, check_transactions, check_scripts, check_sweeps, check_wait):
        client.flushall()
        check(client)
    check_blocking(client, primary_url)
