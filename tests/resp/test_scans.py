"""Scans keep Redis' guarantees while their data change: they end, and return each element that stays."""

import random
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from tests.support.real_redis import real_redis
from tests.support.seeds import run_seed
from tests.support.stories import Client
from tests.support.tiers import scaled

Commands = list[list[str]]
FORMS = {
    "SCAN": ("SET {name} {number}", "DEL {name}"),
    "HSCAN k": ("HSET k {name} {number}", "HDEL k {name}"),
    "SSCAN k": ("SADD k {name}", "SREM k {name}"),
    "ZSCAN k": ("ZADD k {number} {name}", "ZREM k {name}"),
}
"""How an element of each scan is written and removed."""
SIZES = [200, 2000]
"""ZSCAN selects from the smaller set, and walks the index for the larger one."""


@pytest.fixture
def ours(instance) -> Iterator[Client]:
    with closing(Client(instance.resp_port)) as client:
        client.socket.settimeout(60)
        client.ask(["FLUSHALL"])
        yield client


@pytest.fixture(scope="module")
def theirs(redis_server_program) -> Iterator[Client]:
    with real_redis(redis_server_program) as peer, closing(Client(peer.port)) as client:
        yield client


def fill(client: Client, command: str, size: int) -> list[str]:
    names = sorted(f"m{number}" for number in range(size))
    client.ask(*(FORMS[command][0].format(name=name, number=name[1:]).split() for name in names))
    return names


def scan(
    client: Client,
    command: str,
    changes: Callable[[list[str]], Commands],
    is_atomic: bool = False,
    calls_max: int = 1000,
) -> list[str]:
    """All names, sorted. `changes` gets each batch, and returns the commands that precede the next step."""
    cursor, found, before = "0", [], []
    for _ in range(calls_max):
        step = [*before, [*command.split(), cursor]]
        _, position, (_, *batch) = (
            client.ask(["MULTI"], *step, ["EXEC"])[-1][-1] if is_atomic else client.ask(*step)[-1]
        )
        names = [name.decode() for name in batch if name[:1].isalpha()]
        cursor, before = position.decode(), changes(names)
        found += names
        if cursor == "0":
            return sorted(found)
    pytest.fail(f"{command} has not ended after {calls_max} calls")


@pytest.mark.parametrize("size", SIZES)
def test_zscan_returns_each_member_once_while_scores_rise_or_fall(ours, size):
    names = fill(ours, "ZSCAN k", size)
    assert scan(ours, "ZSCAN k", lambda batch: [["ZINCRBY", "k", "10000", name] for name in batch]) == names
    falling = iter(names[::-1])
    assert scan(ours, "ZSCAN k", lambda batch: [["ZADD", "k", "-1", next(falling)] for _ in batch]) == names


@pytest.mark.parametrize("size", SIZES)
def test_zscan_ends_although_the_key_is_rebuilt_before_each_step(ours, size):
    names = fill(ours, "ZSCAN k", size)
    assert set(scan(ours, "ZSCAN k", lambda _: [["ZUNIONSTORE", "k", "1", "k"]], calls_max=size)) == set(
        names
    )


def test_many_clients_can_be_in_a_zscan(ours):
    names = fill(ours, "ZSCAN k", 400)
    others = [["ZSCAN", "k", "0", "COUNT", str(count), "MATCH", "none"] for count in range(11, 311)]
    assert scan(ours, "ZSCAN k", lambda _: others, calls_max=50) == names


@pytest.mark.parametrize("command", FORMS)
def test_a_script_scans_what_it_has_written(ours, command):
    names = fill(ours, command, 2000)
    write = ", ".join(f"'{word}'" for word in FORMS[command][0].format(name="?", number=-1).split())
    script = f"""
        local function write(name) redis.call({write.replace("'?'", "name")}) end
        local cursor, found = '0', {{}}
        write('new')
        repeat
            local step = redis.call({str(command.split())[1:-1]}, cursor)
            for _, name in ipairs(step[2]) do
                if not tonumber(name) then write(name) table.insert(found, name) end
            end
            cursor = step[1]
        until cursor == '0'
        return found"""
    assert sorted(name.decode() for name in ours.ask(["EVAL", script, "0"])[0][1:]) == [*names, "new"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("is_atomic", [False, True], ids=["pipeline", "transaction"])
@pytest.mark.parametrize("command", FORMS)
def test_random_changes_leave_the_same_elements_as_in_redis(ours, theirs, command, is_atomic):
    write, remove = FORMS[command]
    pick = random.Random(run_seed())

    def changes(_: list[str]) -> Commands:
        """The elements m* stay and get other values, and t* come and go."""
        forms = [(write, "m")] * 8 + [(pick.choice([write, remove]), "t")] * 8
        return [
            form.format(name=f"{kind}{pick.randrange(size)}", number=pick.randint(-size, size)).split()
            for form, kind in forms
        ]

    for size in [120, 300, 1200] * scaled(1, 20):
        for client in (theirs, ours):
            client.ask(["FLUSHALL"])
            names = fill(client, command, size)
            assert {name for name in scan(client, command, changes, is_atomic) if name[0] != "t"} == set(
                names
            )


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("small", "large"), ["01", "10", "12"])
def test_a_small_database_takes_a_few_calls_beside_a_large_one(ours, small, large):
    ours.ask(["SELECT", large])
    for start in range(0, 100_000, 10_000):
        ours.ask(["MSET", *(str(start + number // 2) for number in range(20_000))])
    assert len(ours.ask(["SCAN", "0"])[0][2]) < 100
    ours.ask(["SELECT", small], ["SET", "only", "1"])
    assert scan(ours, "SCAN", lambda _: [], calls_max=10) == ["only"]
