"""Files that a real Redis or Valkey writes, and the data that it held.

    python -m tests.support.redis_files PROGRAM tests/fixtures/redis/NAME

records the fixtures of one server version.
"""

import contextlib
import json
import shutil
import sys
import tempfile
import time
from pathlib import Path

import redis

from tests.support.instance import wait_until
from tests.support.real_redis import real_redis
from tests.support.values import value_of

LATER = 4_102_444_800_000
DATABASES = range(6)
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return 1 end)"

BEFORE_REWRITE = f"""
MSET text old counter 10 deleted 1 renamed 1
RPUSH list a b c
HSET hash a 1 b 2 c 3
HPEXPIREAT hash {LATER} FIELDS 1 a
HSET rescued-field a 1 b 2
SADD set a b c
ZADD zset 1 a 2.5 b
XADD stream 1-1 a 1
XADD stream 2-1 a 2
XGROUP CREATE stream group 0
XREADGROUP GROUP group alice COUNT 1 STREAMS stream >
SET mortal 1 PXAT {LATER}
ARSET array 0 text 7 1.5 {"long" * 20}
ARINSERT array more
VADD vectors VALUES 2 1 2 element
ARSET deleted-array 0 x
SELECT 3
SET text three
SELECT 5
SET flushed 1
"""
AFTER_REWRITE = f"""
SET text new
INCR counter
DEL deleted deleted-array
RENAME renamed new-name
MULTI
LPOP list
SELECT 3
RPUSH list x
EXEC
SWAPDB 3 4
SELECT 5
FLUSHDB
SELECT 0
COPY zset copy DB 1
MOVE set 2
EVAL redis.call('incr',KEYS[1]) 1 counter
XREADGROUP GROUP group bob STREAMS stream >
MSETEX 2 m1 1 m2 2 NX PXAT {LATER}
SET m1 3 IFEQ 1
SET m2 4 IFDNE 0000000000000000
DELIFEQ m2 2
HSETEX hash PXAT {LATER} FIELDS 1 d 4
XADD stream KEEPREF MAXLEN 100 3-1 a 3
XADD stream MAXLEN ~ 100 LIMIT 10 4-1 a 4
XGROUP CREATE stream other 0
XREADGROUP GROUP other carol COUNT 1 STREAMS stream >
XACKDEL stream group ACKED IDS 2 1-1 2-1
XACKDEL stream other ACKED IDS 1 1-1
XDELEX stream DELREF IDS 1 3-1
XADD idempotent 9999999999999-1 a 0
XADD idempotent IDMP producer 1 * a 1
RENAME array renamed-array
ARSET overwritten 0 x
SET overwritten 1
MULTI
SET rescued 1 PX 500
PERSIST rescued
SET extended 1 PX 500
PEXPIREAT extended {LATER}
SET expired 1 PX 500
INCR expired
HPEXPIRE rescued-field 500 FIELDS 2 a b
HPERSIST rescued-field FIELDS 1 a
EXEC
"""
ACL_USERS = """
replica on >secret +psync +replconf +ping
app on >secret ~app:* &* +@all -@dangerous -failover -client|capa -xackdel -@array -vadd
reader on nopass %R~* +@read -arget -commandlog
tenant on nopass ~* &* +@all db=1,2
"""


def run_known(port, lines):
    """Each line is a command. Those that this server version lacks are left out."""
    with redis.Redis(port=port, single_connection_client=True) as client:
        client.response_callbacks.clear()
        known = {row[0].decode().upper() for row in client.execute_command("COMMAND")}
        for words in map(str.split, lines.strip().split("\n")):
            if words[0] in known:
                with contextlib.suppress(redis.ResponseError):
                    client.execute_command(*words)


def contents(port):
    """Every key of a type that shmcache has, with its value and expiry times, as JSON would return it."""
    found = {}
    for database in DATABASES:
        with redis.Redis(port=port, db=database) as client:
            for key in client.scan_iter(count=1000):
                if (value := value_of(client, key)) is None:
                    continue
                row = [value, client.pexpiretime(key)]
                if isinstance(value, dict):
                    with contextlib.suppress(redis.ResponseError):
                        times = zip(value, client.hpexpiretime(key, *value), strict=True)
                        row += sorted((field, at) for field, at in times if at > 0)
                found[f"{database} {key.decode()}"] = _plain(row)
    return found


def without_lag(fields):
    """A consumer group's lag is not stored, and Redis 7.0 computes it differently."""
    return {name: value for name, value in fields.items() if name != "lag"}


def _plain(value):
    if isinstance(value, dict):
        return without_lag({_plain(name): _plain(item) for name, item in value.items()})
    if isinstance(value, set | list | tuple):
        return [_plain(item) for item in (sorted(value) if isinstance(value, set) else value)]
    return value.decode("latin-1") if isinstance(value, bytes) else value


def rewrite_aof(client):
    client.bgrewriteaof()

    def is_done():
        info = client.info("persistence")
        return not info["aof_rewrite_in_progress"] and not info["aof_rewrite_scheduled"]

    wait_until(is_done, 60, "the AOF rewrite")


def _record_aof(program, target, preamble):
    with tempfile.TemporaryDirectory() as folder:
        options = ("--dir", folder, "--appendonly", "yes", "--appendfsync", "always")
        with real_redis(program, *options, "--aof-use-rdb-preamble", preamble) as server:
            client = server.client
            with contextlib.suppress(redis.ResponseError):
                client.function_load(LIBRARY.format("deleted"))
            # Without a preamble Redis cannot rewrite a vector set.
            commands = BEFORE_REWRITE if preamble == "yes" else BEFORE_REWRITE.replace("VADD", "NO")
            run_known(server.port, commands)
            rewrite_aof(client)
            with contextlib.suppress(redis.ResponseError):
                client.function_load(LIBRARY.format("kept"))
                client.function_delete("deleted")
            run_known(server.port, AFTER_REWRITE)
            # The copy is made before the short TTLs pass, so it has no DEL for them.
            (aof,) = Path(folder).glob("appendonly*")
            (shutil.copytree if aof.is_dir() else shutil.copy)(aof, target)
            time.sleep(0.6)
            if aof.is_dir() and preamble == "yes":
                expected = json.dumps(contents(server.port), sort_keys=True)
                (target.parent / "expected.json").write_text(expected + "\n")
                client.save()
                shutil.copy(Path(folder, "dump.rdb"), target.parent)


def _record_acl(program, target):
    target.touch()
    with real_redis(program, "--aclfile", str(target.absolute())) as server:
        for name, *rules in map(str.split, ACL_USERS.strip().split("\n")):
            for rule in rules:
                with contextlib.suppress(redis.ResponseError):
                    server.client.execute_command("ACL", "SETUSER", name, rule)
        server.client.execute_command("ACL", "SETUSER", "reader", "(+set ~own:*)")
        server.client.acl_save()


def record(program, folder):
    folder.mkdir(parents=True)
    _record_aof(program, folder / "rdb-base", "yes")
    _record_aof(program, folder / "command-base", "no")
    if (folder / "rdb-base").is_dir():
        _record_acl(program, folder / "users.acl")


if __name__ == "__main__":
    record(sys.argv[1], Path(sys.argv[2]))
