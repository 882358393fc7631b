"""What limited users, and clients in other databases, may send the short way is answered as on the long way, on which each command is looked at."""

import random
from collections.abc import Iterator

import pytest

from tests.resp.conftest import Wire
from tests.support.instance import RunningInstance, running_instance
from tests.support.tiers import scaled

RULES = [
    "~* &* +@all", "~a:* +@all", "~a:* %R~b:* %W~c +@read +set +lpush", "~* +@all -del -@hash", "~a* ~b:1 +@all -@dangerous", "%RW~a:* +get +set", "%R~* +@all",
    "~a:1 +@all", "+get (~b:* +@all)", "~a:[12] +@all", "~a:* -@all", "+@all",
]  # fmt: skip
COMMANDS = """SET K 1;GET K;GET K;MGET K K;MSET K 1 K 2;INCR K;DEL K;EXPIRE K 100;TTL K;HSET K f v g w;HGETALL K;HGET K f;SADD K x y;SMEMBERS K;SINTER K K;LPUSH K e f;LRANGE K 0 -1;LPOP K;
    ZADD K 1 m 2 n;ZRANGE K 0 -1;ZRANGE K 0 -1 WITHSCORES;ZSCORE K m;ZMSCORE K m o;RENAME K K;COPY K K;COPY K K DB 3;MOVE K 3;OBJECT ENCODING K;TYPE K;EXISTS K K;LCS K K IDX;SORT K STORE K;
    LMPOP 2 K K LEFT;ZUNION 2 K K;SINTERCARD 2 K K;BITOP OR K K K;GETDEL K;XADD K 1-1 f v;XRANGE K - +;NOSUCH K;GET;PUBLISH K x;EVAL return{KEYS[1]} 1 K;SCAN 0 MATCH K;DBSIZE;PING"""
KEYS = ["a:1", "a:2", "b:1", "b:2", "c", "\xffD"]


@pytest.fixture(scope="module", params=[1, 2], ids=["one shard", "two shards"])
def instance(request: pytest.FixtureRequest) -> Iterator[RunningInstance]:
    with running_instance(workers=request.param, resp="127.0.0.1:0") as found:
        yield found


def pipelines(seed: int) -> list[bytes]:
    chance = random.Random(seed)
    templates = [command.split() for command in COMMANDS.split(";")]

    def command() -> bytes:
        words = [chance.choice(KEYS) if word == "K" else word for word in chance.choice(templates)]
        return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word.encode("latin-1")) for word in words)

    return [b"".join(command() for _ in range(chance.choice((1, 2, 8, 30)))) for _ in range(12)]


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("rules", "resp"),
    [(rules, resp) for number, rules in enumerate(RULES) for resp in scaled([2 + number % 2], [2, 3])],
)
def test_both_ways_give_the_same_answers(instance: RunningInstance, rules: str, resp: int):
    admin, watcher = Wire(instance.resp_port), Wire(instance.resp_port)
    admin.ask(b"ACL SETUSER limited reset on nopass %b\r\n" % rules.encode(), b"+OK\r\n")
    for database in (0, 2):
        data = pipelines(RULES.index(rules) * 2 + resp)
        quick = answers(instance, admin, data, database, resp)
        # Who monitors has to be told of each command.
        watcher.ask(b"MONITOR\r\n", b"+OK\r\n")
        slow = answers(instance, admin, data, database, resp)
        watcher.close()
        watcher = Wire(instance.resp_port)
        for sent, one, other in zip(data, quick, slow, strict=True):
            assert one == other, sent
    for one in (admin, watcher):
        one.close()


def answers(instance: RunningInstance, admin: Wire, data: list[bytes], database: int, resp: int) -> list[bytes]:
    """To each pipeline, beginning with nothing."""
    admin.ask(b"FLUSHALL\r\nMSET a:1 1 b:1 2 c 3\r\n", b"+OK\r\n+OK\r\n")
    client = Wire(instance.resp_port)
    found = []
    client.send(b"SELECT %d\r\nHELLO %d AUTH limited x\r\n" % (database, resp))
    until(client, b"modules")
    for one in data:
        # That there is no such command is told to everybody.
        client.send(one + b"ENDED\r\n")
        found.append(until(client, b"'ENDED', with args beginning with: \r\n"))
    client.close()
    return found


def until(client: Wire, end: bytes) -> bytes:
    data = b""
    while end not in data:
        more = client.socket.recv(1 << 20)
        assert more, data
        data += more
    return data
