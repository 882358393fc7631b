"""Every command acts as in Redis, with keys, members and patterns that are spelled like its options.

The commands are generated from the `syntax` column of the command table. Each runs in databases 0 and 1,
with one and three workers, through the Redis port and the Python client. Where the installed Redis lacks a
command or option, the port with one worker is the reference.
"""

import random
import re
from contextlib import ExitStack, closing
from functools import partial

import pytest

import shmcache
from shmcache._engine import COMMANDS, OTHERS, finish
from shmcache.errors import ResponseError
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.stories import Client, unordered
from tests.support.tiers import scaled

SCRIPT = "return {redis.call('TYPE', KEYS[1]).ok, KEYS, ARGV}"
SYNTAX = {spec.name: spec.syntax for spec in COMMANDS if "<subcommand>" not in spec.syntax}
CONTAINERS = ("XGROUP ", "XINFO ", "OBJECT ", "MEMORY USAGE", "EVAL")
SYNTAX |= {
    spec.name: spec.syntax for spec in OTHERS if spec.name.startswith(CONTAINERS) and "SHA" not in spec.name
}
# Redis' default policy refuses the first. The port answers a failure of the second with nil, as EXEC does.
del SYNTAX["OBJECT FREQ"], SYNTAX["CHECKSTAMP"]
GROUPS = {spec.name: spec.group.split()[0] for spec in COMMANDS}
NEWER_OPTIONS = set(
    """IFEQ IFNE IFDEQ IFDNE IFSTAMP WAIT KEEPREF DELREF ACKED NOVALUES NOSCORES WITHSCORE CLAIM APPEND
    DIFF DIFF1 ANDOR ONE ENEW""".split()
)
"""Redis 7.0 lacks them."""
UNEQUAL = re.compile(
    "DUMP|TIME|INFO|RANDOMKEY|OBJECT|MEMORY|XINFO|XPENDING|(KEY|GET)STAMP|LEASE|H?P?TTL|H?P?EXPIRETIME|.RANDM|HRANDF"
)
"""Their results depend on the server, the time or chance. Only their errors and effects are compared."""
VALUES = {
    "count|limit|length|rank|offset|index|bit|db|increment|decrement|score|weight|frequency|bytes": ["1"],
    "start|min": ["0"],
    "end|stop|max|number|threshold|token|stamp": ["5"],
    "cursor|min-idle-milliseconds": ["0"],
    "unix-seconds": ["4000000000"],
    "unix-milliseconds": ["4000000000000"],
    "seconds|(hold-)?milliseconds": ["5000000"],
    "first": ["-"],
    "last": ["+"],
    "timeout": ["0.001"],
    "longitude|latitude": ["13"],
    "radius|width|height": ["9000000"],
    "id": ["1-1", "7-1"],
    "script": [SCRIPT],
}
CONTENTS = {
    "string": [["SET", "{key}", "{number}"]],
    "hash": [["HSET", "{key}", "{name}", "{number}"]],
    "list": [["RPUSH", "{key}", "{name}", "{key}"]],
    # SORT leaves the order of different elements with equal weights open.
    "generic": [["RPUSH", "{key}", "{name}", "{name}"]],
    "set": [["SADD", "{key}", "{name}"]],
    "sorted-set": [["ZADD", "{key}", "{number}", "{name}"]],
    "geo": [["GEOADD", "{key}", "13.{number}", "13", "{name}"]],
    "hyperloglog": [["PFADD", "{key}", "{name}", "{number}"]],
    "stream": [["XADD", "{key}", "{number}-1", "a", "b"], ["XGROUP", "CREATE", "{key}", "{name}", "0"]],
}
DATA = """
local read = {string = {'GET'}, hash = {'HGETALL'}, list = {'LRANGE', 0, -1}, set = {'SMEMBERS'},
              zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, stream = {'XLEN'}}
local found = {}
for database = 0, 1 do
    redis.call('SELECT', database)
    for _, key in ipairs(redis.call('KEYS', '*')) do
        local kind = redis.call('TYPE', key).ok
        local value = redis.call(read[kind][1], key, unpack(read[kind], 2))
        if kind == 'string' and value:sub(1, 4) == 'HYLL' then value = redis.call('PFCOUNT', key) end
        if kind == 'hash' or kind == 'set' then table.sort(value) end
        if kind == 'zset' then for at = 2, #value, 2 do value[at] = string.format('%.9g', value[at]) end end
        table.insert(found, cjson.encode({database, key, kind, value, redis.call('PTTL', key) > 0}))
        redis.call('DEL', key)
    end
end
return found
"""
"""Returns and deletes the data of both databases."""


class Form:
    """One random command of a syntax. `names` are its keys, members and values."""

    def __init__(self, name, pick):
        self.name, self.pick, self.options = name, pick, set()
        own = re.findall(r"[A-Z]{2,}", SYNTAX[name]) or ["STORE", "NX", "COUNT", "STREAMS", "MATCH"]
        self.names = sorted({self.spelled(pick.choice(own)) for _ in range(4)})
        count = pick.randint(1, 3)
        syntax = re.sub(r"(<[^][]*>) \[\1 \.\.\.\]", lambda found: f"{found[1]} " * count, SYNTAX[name])
        tokens = re.findall(r"[][()|]|[^][()|\s]+", re.sub(r"<num\w+>", str(count), syntax))
        self.words = [*map(self.spelled, name.split()), *self.parse(tokens[::-1])()]
        self.words += ["COUNT", "1000"] if name.endswith("SCAN") else []

    def spelled(self, word):
        return self.pick.choice([word, word.lower(), word.capitalize(), word.capitalize().swapcase()])

    def parse(self, tokens):
        """A function that generates one of the alternatives up to the closing bracket."""
        ways = [[]]
        while tokens and (token := tokens.pop()) not in ("]", ")"):
            if token == "|":
                ways.append([])
            elif token in ("[", "("):
                inner = self.parse(tokens)
                counts = [1] if token == "(" else [0, 1, 2] if tokens[-1:] == ["..."] else [0, 1]
                ways[-1].append(partial(self.repeat, inner, counts))
            elif token != "...":
                ways[-1].append(lambda token=token: [self.word(token)])
        return lambda: [word for part in self.pick.choice(ways) for word in part()]

    def repeat(self, generate, counts):
        return [word for _ in range(self.pick.choice(counts)) for word in generate()]

    def word(self, token):
        if token[0] != "<":
            self.options.add(token)
            return {"*": "9-1", "~": "="}.get(token) or self.spelled(token)
        what = token[1:-1]
        if (
            (self.name[0] == "X" and what in ("start", "end"))
            or "LEX" in self.name
            or "BYLEX" in self.options
        ):
            what = {"start": "first", "min": "first", "end": "last", "max": "last"}.get(what, what)
        if "BIT" in self.name and what in ("type", "value"):
            return "u8" if what == "type" else "1"
        if what == "milliseconds" and self.options & {"BLOCK", "WAIT"}:
            return "1"
        if what == "id" and self.name.startswith("XREAD"):
            return ">" if "GROUP" in self.options else "0"
        for pattern, values in VALUES.items():
            if re.fullmatch(pattern, what):
                return self.pick.choice(values)
        name = self.pick.choice(self.names)
        return self.pick.choice([name, name[0] + "*", "*"]) if what == "pattern" else name

    def data(self):
        """Commands that store most names as keys of the command's type, differently in the two databases."""
        group = GROUPS.get(self.name.split()[0])
        commands = []
        for database in (0, 1):
            commands.append(["SELECT", str(database)])
            for number, key in enumerate(self.names, 1 + 2 * database):
                kind = (
                    group
                    if group in CONTENTS.keys() - {"generic"}
                    else self.pick.choice(["string", "generic"])
                )
                fields = {"key": key, "number": number, "name": self.pick.choice(self.names)}
                if self.pick.random() < 0.85:
                    commands += [
                        [word.format(**fields) for word in words]
                        for words in CONTENTS["string" if group == "bitmap" else kind]
                    ]
        return commands


def raw(reply):
    """A RESP2 reply as a worker gives it to the Python client."""
    if isinstance(reply, list):
        return [raw(part) for part in reply[1:]]
    return None if reply in ("$-1", "*-1") else reply[1:] if isinstance(reply, str) else reply


def comparable(name, result):
    if isinstance(result, ResponseError):
        return f"-{result.code}"
    if isinstance(result, str) and result.startswith("-"):
        return result.split()[0]
    if UNEQUAL.match(name):
        return None
    if isinstance(result, set | dict | tuple | list):
        items = result.items() if isinstance(result, dict) else result
        parts = [comparable(name, part) for part in items]
        is_ordered = GROUPS.get(name) not in ("set", "hash") and name not in ("KEYS", "SCAN")
        return parts if is_ordered else sorted(map(repr, parts))
    return unordered(repr(result).encode() if isinstance(result, float) else result)


@pytest.fixture(scope="module")
def servers(redis_server_program):
    """By name: a connection to the port, and for ours a Python client of each database."""
    with ExitStack() as stack:
        port = stack.enter_context(real_redis(redis_server_program)).port
        found = {"redis": (stack.enter_context(closing(Client(port))), [])}
        for workers in (1, 3):
            instance = stack.enter_context(running_instance(workers=workers, resp="127.0.0.1:0"))
            clients = [stack.enter_context(shmcache.connect(instance.url, db=number)) for number in (0, 1)]
            found[f"{workers} workers"] = (stack.enter_context(closing(Client(instance.resp_port))), clients)
        yield found


def through_port(port, data, database, words, in_transaction):
    commands = [["MULTI"], words, ["EXEC"]] if in_transaction else [words]
    *_, reply, stored = port.ask(*data, ["SELECT", str(database)], *commands, ["EVAL", DATA, "0"])
    return reply[1] if in_transaction and isinstance(reply, list) else reply, sorted(stored[1:])


def through_client(port, data, client, words):
    port.ask(*data)
    try:
        result = client.execute_command(*words)
    except ResponseError as error:
        result = error
    return result, sorted(port.ask(["EVAL", DATA, "0"])[0][1:])


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", SYNTAX)
def test_names_that_are_spelled_like_options(name, servers):
    is_known = servers["redis"][0].ask(["COMMAND", "INFO", name.split()[0]])[0][1] != "$-1"
    rounds = scaled(1, 20) * (2 + min(10, SYNTAX[name].count("["))) * (3 if "STORE" in SYNTAX[name] else 1)
    for seed in range(rounds):
        form = Form(name, random.Random(f"{name} {seed}"))
        words, data, database, in_transaction = form.words, form.data(), seed % 2, seed % 3 == 2
        # A transaction refuses it.
        in_transaction &= name != "PEERDEL"
        reference = servers["redis" if is_known and not form.options & NEWER_OPTIONS else "1 workers"][0]
        reply, stored = through_port(reference, data, database, words, in_transaction)
        is_error = isinstance(reply, str) and reply.startswith("-")
        for server in ("1 workers", "3 workers"):
            port, clients = servers[server]
            case = f"{server}, database {database}: {words} after {data}"
            found, after = through_port(port, data, database, words, in_transaction)
            assert (comparable(name, found), after) == (comparable(name, reply), stored), f"port, {case}"
            found, after = through_client(port, data, clients[database], words)
            wanted = reply if is_error or UNEQUAL.match(name) else finish(words, raw(reply), False)
            assert (comparable(name, found), after) == (comparable(name, wanted), stored), f"client, {case}"
        wanted, found = (each.ask(["COMMAND", "GETKEYS", *words])[0] for each in (reference, port))
        # Redis 7.0 finds no key in PFMERGE without sources.
        assert found == wanted or is_error or isinstance(wanted, str), words
