"""Random pipelines, cut at random bytes, get the replies of a real Redis, and the bytes of the port."""

import random

import pytest

from shmcache._engine import LOCAL_READS
from tests.resp.replies import read_reply, unordered
from tests.resp.test_random_commands import KEYS, Choice
from tests.support.library import LocalWire, packed
from tests.support.real_redis import real_redis
from tests.support.tiers import scaled

DATA = ["SET k0 10", "HSET k1 a 1 b 2", "RPUSH k2 a b 1", "SADD k3 a b 1", "ZADD k4 1 a 2 b 3.5 c"]
READS = """
    GET k0; MGET k0 k1 no; EXISTS k0 k4 no; STRLEN k0; GETRANGE k0 0 0; TYPE k2; TTL k3; HGETALL k1;
    HGET k1 a; HMGET k1 a no; LRANGE k2 0 -1; LINDEX k2 1; SMEMBERS k3; SMISMEMBER k3 a no;
    ZRANGE k4 0 -1 WITHSCORES; ZSCORE k4 c; ZMSCORE k4 a no; ZCOUNT k4 1 2
""".split(";")
STATES = (
    ["SELECT 0"],
    ["SELECT 5"],
    ["HELLO 2"],
    ["HELLO 3"],
    ["MULTI"],
    ["EXEC"],
    ["EXEC"],
    ["DISCARD"],
    ["RESET"],
)


def send_in_cuts(wire, data, pick):
    while data:
        size = pick.choice((1, 2, 7, 30, 200)) if pick.random() < 0.15 else len(data)
        wire.send(data[:size])
        data = data[size:]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_random_pipelines_get_the_replies_of_redis(connect, redis_server_program, seed):
    with real_redis(redis_server_program) as server, LocalWire(server.port, greets=False) as theirs:
        ours = connect("FLUSHALL")
        choice = Choice(seed, ours, theirs)
        pick, reads, compared = choice.random, 0, 0
        for _ in range(1500):
            chance = pick.random()
            if chance < 0.06:
                commands = pick.choice(STATES)
            elif chance < 0.1:
                commands = [[b"DEL", *KEYS], *DATA]
            else:
                commands = [
                    choice.command() if pick.random() < 0.3 else pick.choice(READS)
                    for _ in range(pick.randint(1, 5))
                ]
            send_in_cuts(ours, packed(*commands), pick)
            theirs.send(packed(*commands))
            for command in commands:
                found, expected = read_reply(ours), read_reply(theirs)
                if not str(command).startswith("HELLO") and not has_hello(expected):
                    assert unordered(found) == unordered(expected), (command, commands)
                compared += 1
                reads += command in READS
        print(f"{ours.stats.local} of {compared} commands were local")
        assert ours.stats.local > 0.25 * reads > 500


def has_hello(reply):
    """In the reply to EXEC. It names the server."""
    return isinstance(reply, list) and any(isinstance(part, list) and b"proto" in part for part in reply)


OF_EVERY_READ = """
    BITCOUNT s; BITFIELD_RO s GET u8 0; BITPOS s 1; DIGEST s; EXISTS s h; EXPIRETIME s; GEODIST g a b;
    GEOHASH g a; GEOPOS g a no; GEORADIUSBYMEMBER_RO g a 500 km ASC;
    GEORADIUS_RO g 15 37 500 km ASC WITHDIST; GEOSEARCH g FROMMEMBER a BYRADIUS 500 km ASC WITHCOORD; GET s;
    GETBIT s 1; GETRANGE s 1 2; GETSTAMP s; HEXISTS h a; HGET h a; HGETALL h; HKEYS h; HLEN h; HMGET h a no;
    HRANDFIELD h 1 WITHVALUES; HSTRLEN h a; HVALS h; KEYSTAMP s; LCS s t IDX; LINDEX l 0; LLEN l;
    LRANGE l 0 -1; MGET s t no; PEXPIRETIME s; PFCOUNT p; PTTL t; SCARD set; SISMEMBER set a; SMEMBERS set;
    SMISMEMBER set a no; SRANDMEMBER set; STRLEN s; SUBSTR s 0 1; TOUCH s t; TTL no; TYPE z; ZCARD z;
    ZCOUNT z 0 9; ZLEXCOUNT z - +; ZMSCORE z a no; ZRANDMEMBER z 1 WITHSCORES; ZRANGE z 0 -1 WITHSCORES;
    ZRANGEBYLEX z - +; ZRANGEBYSCORE z 0 9 WITHSCORES; ZRANK z a WITHSCORE; ZREVRANGE z 0 -1;
    ZREVRANGEBYLEX z + -; ZREVRANGEBYSCORE z 9 0; ZREVRANK z a; ZSCORE z a; UNCOUNTED s GETSTAMP;
    HSCAN h 0; SSCAN set 0; ZSCAN z 0; XLEN x; XRANGE x - +; XREVRANGE x + - COUNT 1
""".split(";")
EVERY_TYPE = """
    SET s hello EX 1000; SET t help; HSET h a 1; RPUSH l a b; SADD set a; ZADD z 1.5 a; PFADD p a b;
    GEOADD g 13.3 38.1 a 15.1 37.5 b; XADD x 1 a 1; XADD x 2 b 2
""".split(";")


@pytest.mark.parametrize(("protocol", "database"), [(2, 0), (3, 7)])
def test_every_local_command_has_the_bytes_of_the_port(connect, protocol, database):
    assert {command.split()[0] for command in OF_EVERY_READ} == LOCAL_READS
    session = f"HELLO {protocol}", f"SELECT {database}"
    port, ours = connect(*session, *EVERY_TYPE, greets=False), connect(*session)
    for command in OF_EVERY_READ:
        for _ in range(5):
            ours.ask("PING")
            if ours.offer(packed(command)):
                break
        reply = ours.take()
        assert reply, (command, ours.reason)
        assert port.send(packed(command, "PING")).read(len(reply) + 7) == reply + b"+PONG\r\n", command


def test_large_collections_and_values_equal_the_ports(connect):
    members = [b"%d" % number for number in range(3000)]
    pairs, value = (
        [word for member in members for word in (member, member)],
        random.Random(0).randbytes(3 << 20),
    )
    port = connect([b"HSET", b"h", *pairs], [b"ZADD", b"z", *pairs], [b"SET", b"s", value], greets=False)
    ours = connect()
    for command in ("HGET h 7", "HMGET h 1 no 2", "ZSCORE z 9", "ZRANGE z 5 7", "HGETALL h", "GET s"):
        assert ours.locally(command) == port.ask(command)
