"""Stories: what two clients of a server send and are told, to be compared between servers."""

import json
import random
import re
import select
import socket
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from .command_forms import ALL_KEYS, command

SCRIPT: Final = "local found = {} for at, one in ipairs(cjson.decode(ARGV[1])) do found[at] = redis.pcall(unpack(one)) end return found"
"""Carries out commands that it is given as JSON."""
LIBRARY: Final = f"#!lua name=stories\nredis.register_function('run', function(KEYS, ARGV) {SCRIPT} end)"
DATABASES: Final = 3
_LEFT_OUT: Final = {"OBJECT", "BLPOP", "BRPOP", "BLMOVE", "BRPOPLPUSH", "BLMPOP", "BZPOPMIN", "BZPOPMAX", "BZMPOP"}
"""Of scripts: Redis takes blocking commands there from 7.2 on, and OBJECT tells of the form in memory."""

_DECIMALS: Final = re.compile(r",?-?\d+\.\d{10,}")
_HUGE: Final = re.compile(r",?-?(\d{18,25}|\d(\.\d+)?e\+\d+)")
"""Redis 7.0 writes such a score with 17 digits, shmcache in its shortest form."""

Step = tuple[str, int, list[list[str]]]
"""How (`packet`, `waits`), whose, which commands."""


class Client:
    """Replies as they came: bytes, int, text for all else (errors, statuses, nothing), lists that begin with their kind."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.settimeout(20)
        self._lines = self.socket.makefile("rb")

    def close(self) -> None:
        self._lines.close()
        self.socket.close()

    def send(self, commands: Sequence[Sequence[str]]) -> None:
        packet = []
        for words in commands:
            packet.append(b"*%d\r\n" % len(words))
            packet += [b"$%d\r\n%b\r\n" % (len(data), data) for data in map(str.encode, words)]
        self.socket.sendall(b"".join(packet))

    def ask(self, *commands: Sequence[str]) -> list[Any]:
        self.send(commands)
        return [self.read() for _ in commands]

    def has_reply(self) -> bool:
        return bool(select.select([self.socket], [], [], 0)[0])

    def read(self) -> Any:
        line = self._lines.readline()
        assert line, "the server closed the connection"
        kind, rest = chr(line[0]), line[1:-2]
        if kind == ":":
            return int(rest)
        if kind not in "$=*~>%" or int(rest) < 0:
            return line[:-2].decode()
        if kind in "$=":
            return self._lines.read(int(rest) + 2)[:-2]
        return _without_progress([kind, *(self.read() for _ in range(int(rest) * (2 if kind == "%" else 1)))])


def _without_progress(reply: list[Any]) -> list[Any]:
    """Redis 7.0 miscounts the last two fields of XINFO GROUPS, and omits consumers that got nothing.

    tests/engine/test_stream_groups.py compares these fields with 8.8.
    """
    return reply[:3] + reply[5:-4] if reply[-4::2] == [b"entries-read", b"lag"] else reply


def story(pick: random.Random, steps: int) -> list[Step]:
    """The same for a seed."""
    return [_step(pick) for _ in range(steps)]


def _step(pick: random.Random) -> Step:
    def some(most: int) -> list[list[str]]:
        return [command(pick) for _ in range(pick.randint(1, most))]

    who = int(pick.random() < 0.2)
    match pick.choices(["plain", "transaction", "script", "watch", "select", "waits"], [60, 15, 12, 5, 3, 5])[0]:
        case "plain":
            return "packet", who, some(6)
        case "transaction":
            inner = [script(pick, some(3)) if pick.random() < 0.1 else command(pick) for _ in range(pick.randint(0, 6))]
            inner = [words for words in inner if words[0] != "OBJECT"]
            return "packet", who, [["MULTI"], *inner, [pick.choice(["EXEC", "EXEC", "EXEC", "DISCARD"])]]
        case "script":
            return "packet", who, [script(pick, some(4)) for _ in range(pick.choice([1, 1, 2]))]
        case "watch":
            return "packet", 0, [["WATCH", *pick.sample(ALL_KEYS, pick.randint(1, 4))]]
        case "select":
            return "packet", who, [["SELECT", str(pick.randrange(DATABASES))]]
    return "waits", 1, [_waiting(pick), *(words for words in some(5) if words[0][0] != "B" or words[0] == "BITOP")]


def script(pick: random.Random, commands: list[list[str]]) -> list[str]:
    """With some keys declared: it may use others."""
    keys = pick.sample(ALL_KEYS, pick.choice([0, 1, 2, 3]))
    body = json.dumps([words for words in commands if words[0] not in _LEFT_OUT and "BLOCK" not in words])
    return [*pick.choice([("EVAL", SCRIPT), ("FCALL", "run")]), str(len(keys)), *keys, body]


def _waiting(pick: random.Random) -> list[str]:
    while True:
        words = command(pick)
        if words[0] in ("BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX", "BLMOVE", "BRPOPLPUSH") and words[-1] == "0.001":
            return [*words[:-1], "0"]
        if words[0] in ("BLMPOP", "BZMPOP") and words[1] == "0.001":
            return [words[0], "0", *words[2:]]


class Teller:
    """Tells stories to one server by two clients."""

    def __init__(self, port: int) -> None:
        self.clients = Client(port), Client(port)
        self._ids = [str(client.ask(["CLIENT", "ID"])[0]) for client in self.clients]

    def close(self) -> None:
        for client in self.clients:
            client.close()

    def begin(self, resp: int) -> None:
        for client in self.clients:
            client.ask(["DISCARD"], ["UNWATCH"], ["HELLO", str(resp)], ["SELECT", "0"])
        self.clients[0].ask(["FLUSHALL"], ["FUNCTION", "LOAD", "REPLACE", LIBRARY])

    def tell(self, step: Step) -> list[Any]:
        how, who, commands = step
        if how == "packet":
            return self.clients[who].ask(*commands)
        # One waits while the other goes on, and gives up then.
        waits, other = self.clients[who], self.clients[1 - who]
        waits.send(commands[:1])
        while not waits.has_reply() and b"blocked_clients:1" not in other.ask(["INFO", "clients"])[0]:
            pass
        found = other.ask(*commands[1:])
        other.ask(["CLIENT", "UNBLOCK", self._ids[who]])
        return [waits.read(), *found]

    def state(self) -> list[Any]:
        """All keys of all databases, with types, values and deadlines."""
        client, found = self.clients[0], []
        client.ask(["DISCARD"])
        for database in range(DATABASES):
            _, (_, *keys) = client.ask(["SELECT", str(database)], ["KEYS", "*"])
            names = sorted(key.decode() for key in keys)
            about = client.ask(*(words for name in names for words in (["TYPE", name], ["EXPIRETIME", name])))
            values = client.ask(*(VALUES[kind](name) for name, kind in zip(names, about[::2], strict=True)))
            rows = zip(names, about[::2], about[1::2], map(unordered, values), strict=True)
            found += [(database, *row) for row in rows]
        return found


VALUES: Final[dict[str, Callable[[str], list[str]]]] = {
    "+string": lambda key: ["GET", key],
    "+list": lambda key: ["LRANGE", key, "0", "-1"],
    "+hash": lambda key: ["HGETALL", key],
    "+set": lambda key: ["SMEMBERS", key],
    "+zset": lambda key: ["ZRANGE", key, "0", "-1", "WITHSCORES"],
    "+stream": lambda key: ["XRANGE", key, "-", "+"],
    "+none": lambda key: ["EXISTS", key],
}


def unordered(reply: Any) -> Any:
    """The same for all orders of what is in it, and for all ways to write a number with many decimals."""
    if isinstance(reply, list):
        return sorted(map(repr, map(unordered, _without_progress(reply))))
    text = reply.decode("latin-1") if isinstance(reply, bytes) else reply
    if isinstance(text, str) and _HUGE.fullmatch(text):
        return repr(float(text.strip(",")))
    return f"{float(text.strip(',')):.9f}" if isinstance(text, str) and _DECIMALS.fullmatch(text) else reply


def _codes(reply: Any) -> Any:
    """Errors by their first words."""
    if isinstance(reply, list):
        return list(map(_codes, reply))
    return reply.split(" ")[0] if isinstance(reply, str) and reply.startswith("-") else reply


def difference(tellers: dict[str, Teller], steps: Sequence[Step], resp: int) -> tuple[int, str] | None:
    """Tell all servers a story: the step at which they differ, and how. The first is Redis, of whose errors the first words count; all others say the same."""
    theirs, ours, *_ = tellers
    for teller in tellers.values():
        teller.begin(resp)
    longest_step_s = 0.0
    for at, step in enumerate(steps):
        began = time.time()
        found = {name: teller.tell(step) for name, teller in tellers.items()}
        longest_step_s = max(longest_step_s, time.time() - began)
        for place, words in enumerate(step[2]):
            if words[0] == "OBJECT":
                continue
            replies = {name: unordered(answers[place]) for name, answers in found.items()}
            is_same = unordered(_codes(found[theirs][place])) == unordered(_codes(found[ours][place]))
            if not is_same or any(replies[name] != replies[ours] for name in replies if name != theirs):
                return at, f"{words}: {replies}"
    states = {name: teller.state() for name, teller in tellers.items()}
    # The servers get a step one after another, and round expiry times to seconds.
    slack = range(-int(longest_step_s) - 2, int(longest_step_s) + 3)
    close = {(*row[:3], row[3] + step): row[3] for row in states[theirs] if row[3] > 0 for step in slack}
    for name, rows in states.items():
        state = [(*row[:3], close.get(row[:4], row[3]), *row[4:]) for row in rows]
        if state != states[theirs]:
            only = [row for row in state if row not in states[theirs]], [row for row in states[theirs] if row not in state]
            return len(steps) - 1, f"at the end {name} has {only[0]}, {theirs} {only[1]}"
    return None


def shortened(tellers: dict[str, Teller], steps: Sequence[Step], resp: int) -> str:
    """The shortest story found in which they still differ, and how."""
    found = difference(tellers, steps, resp)
    if found is None:
        return "not the second time"
    steps, size = steps[: found[0] + 1], len(steps)
    while size := size // 2:
        at = 0
        while at < len(steps):
            fewer = [*steps[:at], *steps[at + size :]]
            if fewer and (less := difference(tellers, fewer, resp)) is not None:
                steps, found = fewer[: less[0] + 1], less
            else:
                at += size
    for at, (how, who, commands) in enumerate(steps):
        for command_ in commands[how == "waits" :]:
            fewer = [*steps[:at], (how, who, [words for words in steps[at][2] if words is not command_]), *steps[at + 1 :]]
            if fewer[at][2] and (less := difference(tellers, fewer, resp)) is not None:
                steps, found = fewer, less
    return "\n".join([*map(str, steps), found[1]])
