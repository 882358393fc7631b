"""A shard whose entries keep moving, against one in which none ever moves.

The first has little memory, a changing limit and changing owners, so it compacts and releases pages, also
inside commands and transactions. A replica follows it. The model is a shard with plenty of memory.
"""

import random
from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from tests.engine.regions import ErrorReply, execute, new_regions, settle, unpack
from tests.engine.writers import Writer, Writers

MIB = 1 << 20
Command = list[Any]
READS: dict[str, Command] = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "list": ["LRANGE", 0, -1],
    "stream": ["XRANGE", "-", "+"],
}
KEYS = {kind: [f"{kind}:{number}" for number in range(12 if kind == "string" else 2)] for kind in READS}


class Commands:
    """Random commands whose replies depend on the data alone."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.entry_id = 0

    def value(self) -> bytes:
        most = self.chance.choices([20, 300, 3000, 40_000, 400_000], [30, 40, 15, 4, 1])[0]
        return self.chance.randbytes(self.chance.randint(1, most))

    def names(self) -> list[str]:
        numbers = self.chance.sample(range(60), self.chance.choice([1, 1, 3, 12]))
        return [f"{number}:".ljust(number * 3, "n") for number in numbers]

    def __call__(self) -> Command:
        chance, names, value = self.chance, self.names(), self.value
        kind = chance.choice(list(READS))
        key, other = chance.sample(KEYS[kind], 2)
        rank = chance.randint(-20, 20)
        self.entry_id += 1

        def pairs(second: Callable[[], Any]) -> list[Any]:
            return [word for name in names for word in (name, second())]

        of_any: list[Command] = [
            ["DEL", key],
            ["RENAME", key, other],
            ["COPY", key, other, "REPLACE"],
            ["EXPIRE", key, 100_000],
            ["PERSIST", key],
        ]
        of_kind: dict[str, Callable[[], list[Command]]] = {
            "string": lambda: [
                ["SET", key, value(), "GET"],
                ["SET", key, value(), "NX", "EX", 100_000],
                ["MSET", key, value(), other, value()],
                ["APPEND", key, value()],
                ["SETRANGE", key, chance.randrange(2000), value()],
                ["GETEX", key, "EX", 100_000],
            ],
            "hash": lambda: [["HSET", key, *pairs(value)], ["HDEL", key, *names], ["HMGET", key, *names]],
            "set": lambda: [
                ["SADD", key, *names],
                ["SREM", key, *names],
                ["SMOVE", key, other, names[0]],
                ["SUNIONSTORE", key, key, other],
            ],
            "zset": lambda: [
                ["ZADD", key, *reversed(pairs(lambda: chance.randrange(9)))],
                ["ZINCRBY", key, rank, names[0]],
                ["ZPOPMIN", key, 2],
                ["ZUNIONSTORE", key, 2, key, other, "AGGREGATE", "MAX"],
            ],
            "list": lambda: [
                [chance.choice(["LPUSH", "RPUSH"]), key, *names, value()],
                ["LSET", key, rank, value()],
                ["LINSERT", key, "BEFORE", names[0], value()],
                ["LREM", key, 0, names[0]],
                ["LMOVE", key, other, "LEFT", "RIGHT"],
                ["RPOP", key, 3],
            ],
            "stream": lambda: [
                ["XADD", key, "MAXLEN", 40, f"{self.entry_id}-1", names[0], value()],
                ["XGROUP", "CREATE", key, "group", 0],
                ["XREADGROUP", "GROUP", "group", names[0], "COUNT", 2, "STREAMS", key, ">"],
            ],
        }
        return chance.choice(of_any if chance.random() < 0.08 else of_kind[kind]())


def is_refused(result: Any) -> bool:
    return isinstance(result, ErrorReply) and "memory" in result.message.lower()


class Churn:
    def __init__(self, writers: Writers, seed: int) -> None:
        self.chance = random.Random(seed)
        self.command = Commands(self.chance)
        self.shard: Writer = writers(4 * MIB, log_bytes=16 * MIB)
        self.replica = writers(MIB, replica=True)
        self.model_regions = new_regions()
        self.model = self.model_regions.create(256 * MIB, short_headers=False)
        self.reader = self.shard.regions.reader()
        self.fillers: list[str] = []

    def write(self) -> None:
        for _ in range(10):
            self.compare(self.command())

    def compare(self, command: Command) -> None:
        [result] = execute(self.shard.owner, [command])
        if not is_refused(result):
            assert result == execute(self.model, [command])[0], command[:2]

    def transact(self) -> None:
        commands, owner = [self.command() for _ in range(10)], self.shard.owner
        results = unpack(owner.prepare(msgpack.packb(commands), 1, 0))
        if self.chance.random() < 0.2:
            owner.abandon_prepared()
        elif owner.prepared:
            owner.commit_prepared()
            done = [pair for pair in zip(commands, results, strict=True) if not is_refused(pair[1])]
            assert execute(self.model, [command for command, _ in done]) == [result for _, result in done]

    def fill(self) -> None:
        """Keys that the model lacks. They keep other entries apart, and leave sparse slabs when they go."""
        most = self.chance.choice([100, 500, 4000, 100_000])
        names = [f"filler:{self.chance.random()}" for _ in range(min(200, MIB // most))]
        execute(
            self.shard.owner, [["SET", name, bytes(self.chance.randint(most // 2, most))] for name in names]
        )
        self.fillers += names

    def drain(self) -> None:
        self.chance.shuffle(self.fillers)
        kept = len(self.fillers) // 8
        execute(self.shard.owner, [["DEL", name] for name in self.fillers[kept:]])
        del self.fillers[kept:]

    def change_limit(self) -> None:
        used_bytes = self.shard.owner.memory[0]
        limit_bytes = used_bytes + self.chance.choice([0, MIB // 8, MIB, 6 * MIB])
        self.shard.owner.set_limit(min(max(limit_bytes, MIB), 24 * MIB))

    def tick(self) -> None:
        """Single slices, so that writes meet half emptied pages and grace periods."""
        for _ in range(self.chance.randrange(1, 20)):
            self.shard.owner.tick(0)
            self.replica.owner.tick(0)

    def flush(self) -> None:
        self.compare(["FLUSHALL"])

    def check(self) -> None:
        for kind, (name, *words) in READS.items():
            for key in KEYS[kind]:
                read = [name, key, *words]
                results = [
                    execute(owner, [read]) for owner in (self.shard.owner, self.replica.owner, self.model)
                ]
                assert results[0] == results[1] == results[2], key
        assert self.reader.mget(KEYS["string"]) == self.model.command("MGET", *KEYS["string"])
        for writer in (self.shard, self.replica):
            settle(writer.owner)
            writer.owner.verify()

    def run(self, steps: int) -> None:
        weights = {
            self.write: 100,
            self.transact: 60,
            self.tick: 30,
            self.fill: 20,
            self.change_limit: 15,
            self.drain: 8,
            self.check: 3,
            self.shard.reattach: 2,
            self.replica.reattach: 1,
            self.flush: 0.3,
        }
        for step in self.chance.choices(list(weights), list(weights.values()), k=steps):
            step()
            self.replica.owner.apply(self.shard.news())
        self.check()


@pytest.mark.parametrize(
    ("seed", "steps"),
    [(1, 500), *(pytest.param(seed, 3000, marks=pytest.mark.long) for seed in range(2, 12))],
)
def test_moving_entries_changes_no_reply(writers: Writers, seed: int, steps: int):
    churn = Churn(writers, seed)
    try:
        churn.run(steps)
    finally:
        churn.model_regions.close()
    stats = churn.shard.owner.stats()
    assert stats["compactions"] > 0 and stats["released_bytes"] > 0
