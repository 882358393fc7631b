"""The retry loop and its table, against scripted shards. No process."""

from typing import Any

import pytest

from shmcache.client.requests import batches
from shmcache.client.requests.retry import RULES, Refresh
from shmcache.client.requests.shards import ShardPlanner, command_steps
from shmcache.client.requests.transactions import TransactionPlanner
from shmcache.client.routing.exchange import Deadline, Reply, Send, Target
from shmcache.errors import (
    Moved,
    NotReached,
    ResponseError,
    StalePlan,
    Unavailable,
    Wider,
    WrongSet,
)
from shmcache.protocol.commands import SlotMap, slot_of_key
from shmcache.protocol.wire import codec, frames
from shmcache.server.gateway.replies import error_line
from tests.client.test_doubt import Replaced

HALVES = [slot // 8192 for slot in range(16384)]
assert [HALVES[slot_of_key(key)] for key in ("b", "a", "d")] == [0, 1, 1]


def pipeline_steps(route, commands, deadline):
    return ShardPlanner(route, deadline).steps(commands)


def transaction_steps(route, commands, deadline):
    return TransactionPlanner(route, deadline).steps(commands)


def error(code: str) -> ResponseError:
    return ResponseError(code, "scripted")


class Shards(Replaced):
    """Two shards that answer OK, except as `script` says: by the number of the frame, a list of results
    or the code that refuses all of it. Fetching the slot map gives one with another tag."""

    def __init__(self, script: dict[int, Any]) -> None:
        self.script, self.frames, self.fetches = script, [], 0
        self.slots = self.write_slots = self.known = SlotMap.of(HALVES, 2)

    def target(self, slot: int, flags: int = 0) -> Target:
        return Target("ipc:///shards", (1, 1))

    def replaced(self, target: Target, slot: int, flags: int = 0) -> bool:
        return False

    def reads_at_primary(self, commands: Any) -> bool:
        return False

    def forget(self) -> None:
        self.fetches += 1
        self.slots = self.write_slots = SlotMap.of(HALVES, 2 + self.fetches)

    def run(self, steps_of: Any, units: Any, timeout: float = 5) -> Any:
        steps, replies, answer = steps_of(self, units, Deadline.after(timeout)), [], None
        try:
            while True:
                if type(step := steps.send(answer)) is not Send:
                    answer = replies.pop(0) if replies else None
                    continue
                commands = codec.decode_commands(step.payload)
                found = self.script.get(len(self.frames), ["OK"] * len(commands))
                shard = HALVES[frames.unpack_header(step.header).slot]
                self.frames.append((shard, [" ".join(map(str, command)) for command in commands]))
                is_refused, answer = isinstance(found, str), True
                payload = codec.encode_error(found, "scripted") if is_refused else codec.encode_results(found)
                header = frames.pack_header(frames.ERROR if is_refused else 0, request_id=step.request_id)
                replies.append(Reply(header, payload))
        except StopIteration as end:
            return end.value


def test_the_table():
    assert {kind: rule[:2] for kind, rule in RULES.items()} == {
        Moved: (Refresh.SLOT_MAP, False),
        Wider: (Refresh.NOTHING, True),
        StalePlan: (Refresh.NEW_SLOT_MAP, False),
        NotReached: (Refresh.PAUSE, False),
        WrongSet: (Refresh.SLOT_OWNERS, False),
    }


@pytest.mark.parametrize(
    ("answer", "shard", "fetches"),
    [([error("MOVED")], 1, 1), ([error("WIDER")], 0, 0), ("REPLAN", 1, 1), ([error("UNAVAILABLE")], 1, 0)],
)
@pytest.mark.parametrize("steps_of", [command_steps, pipeline_steps])
def test_each_refusal_is_followed_as_the_table_says(steps_of, answer, shard, fetches):
    shards, script = Shards({0: answer}), ("EVAL", "x", 1, "a")
    result = shards.run(steps_of, script if steps_of is command_steps else [script])
    assert result in ("OK", ["OK"])
    assert ([frame[0] for frame in shards.frames], shards.fetches) == ([1, shard], fetches)


@pytest.mark.parametrize("answer", [[error("ERR")], [error("OOM")], [error("WRONGSET")], "OUTCOMEUNKNOWN"])
def test_no_other_error_makes_an_instance_get_a_write_again(answer):
    shards = Shards({0: answer})
    assert isinstance(shards.run(pipeline_steps, [("INCR", "a")])[0], Exception)
    assert len(shards.frames) == 1


@pytest.mark.parametrize("steps_of", [pipeline_steps, transaction_steps])
def test_a_new_primary_with_the_refused_slot_map_gets_the_commands(steps_of):
    """The former primary refuses the plan because it forwards now, and the client moves to the new one."""
    shards = Shards({0: "REPLAN"})
    shards.forget = lambda: None
    assert shards.run(steps_of, [("INCR", "a")]) == ["OK"]


def test_a_slot_map_that_stays_refused_ends_the_pipeline_at_its_deadline():
    shards = Shards(dict.fromkeys(range(10_000), "REPLAN"))
    shards.forget = lambda: None
    assert type(shards.run(pipeline_steps, [("INCR", "a")], 0.05)[0]) is Unavailable


def test_moved_is_followed_twice_unless_commands_finish():
    shards = Shards(dict.fromkeys(range(9), (error("MOVED"),)))
    with pytest.raises(Moved):
        shards.run(command_steps, ("INCR", "a"))
    assert len(shards.frames) == 3
    # Replies that fill a message: each frame answers one more command.
    shards = Shards({number: [number] + [error("MOVED")] * (5 - number) for number in range(6)})
    assert shards.run(pipeline_steps, [("GET", "a")] * 5 + [("PFCOUNT", "a")]) == [*range(6)]


def test_a_shard_that_stays_busy_ends_the_pipeline_at_its_deadline():
    shards = Shards({0: [1]} | {number: [error("UNAVAILABLE")] for number in range(1, 99)})
    results = shards.run(pipeline_steps, [("INCR", "b"), ("RENAME", "a", "b"), ("INCR", "b")], 0.05)
    assert [type(result) for result in results] == [int, Unavailable, Unavailable]
    assert error_line(results[1]).count("UNAVAILABLE") == 1
    assert [frame[1] for frame in shards.frames].count(["INCR b"]) == 1


def test_a_wider_script_is_repeated_before_later_commands():
    shards = Shards({0: [error("WIDER")], 1: [error("UNAVAILABLE")]})
    assert shards.run(pipeline_steps, [("EVAL", "x", 1, "a"), ("INCR", "a")]) == ["OK", "OK"]
    script = ["EVAL x 1 a"]
    assert shards.frames == [(1, script), (0, script), (0, script), (1, ["INCR a"])]


@pytest.mark.parametrize("code", ["UNAVAILABLE", "MOVED", "WIDER"])
def test_a_later_frame_does_not_overtake_a_refused_one(monkeypatch, code):
    monkeypatch.setattr(batches, "BATCH_COMMANDS_MAX", 2)
    shards = Shards({0: ["OK", error(code)]})
    assert shards.run(pipeline_steps, [("SET", "a", number) for number in range(4)]) == ["OK"] * 4
    sent = [command for _, commands in shards.frames for command in commands]
    assert sent == [f"SET a {number}" for number in (0, 1, 1, 2, 3)]


def test_a_moved_command_is_not_repeated_after_a_later_one_on_its_key():
    shards, later = Shards({0: [error("MOVED"), 1]}), ("DEL", "a", "{a}2")
    assert type(shards.run(pipeline_steps, [("SET", "a", 1), later])[0]) is Moved


def test_after_wrongset_nothing_more_is_sent():
    shards = Shards({0: [error("WRONGSET"), 1, error("UNAVAILABLE")]})
    commands = [("INCR", "a"), ("INCR", "d"), ("INCR", "d"), ("RENAME", "a", "b")]
    results = shards.run(pipeline_steps, commands)
    assert [type(result) for result in results] == [WrongSet, int, WrongSet, WrongSet]
    assert len(shards.frames) == 1


def test_a_transaction_is_repeated_whole_but_not_for_the_error_of_one_command():
    commands = [("INCR", "a"), ("INCR", "d")]
    script = {0: "REPLAN", 1: [error("WIDER")] * 2, 2: [error("UNAVAILABLE")] * 2, 3: [error("MOVED"), 1]}
    shards = Shards(script)
    assert [type(result) for result in shards.run(transaction_steps, commands)] == [Moved, int]
    assert shards.frames == [(shard, ["INCR a", "INCR d"]) for shard in (1, 1, 0, 0)]
