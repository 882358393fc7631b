"""A script's calls to other shards get predicted results once these repeat. No wrong prediction shows."""

import itertools
import random

import pytest

import shmcache
from shmcache.errors import OutOfMemory, ResponseError
from tests.support.instance import running_instance, wait_until
from tests.support.units import A, B, C

RUNS = 20
"""More than a call needs to become predicted."""
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def instance():
    with running_instance(
        workers=3, memory="48MB", policy="noeviction", fixed_shares=True, channels=True, worker_timeout=0
    ) as found:
        yield found


@pytest.fixture
def cache(instance):
    with shmcache.connect(instance.url, timeout=30) as client:
        client.flushall()
        yield client


def fresh(script):
    """The same script without a history."""
    return f"{script} -- {next(NUMBERS)}"


def train(cache, script, *args):
    for _ in range(RUNS):
        cache.eval(script, 1, B, *args)


def together(cache, commands, transaction):
    pipe = cache.pipeline(transaction=transaction)
    for command in commands:
        pipe.execute_command(*command)
    return pipe.execute(raise_on_error=False)


@pytest.mark.parametrize("way", ["alone", "pipeline", "transaction"])
@pytest.mark.parametrize("declared", [[B], [B, C, A], [C]], ids=["one", "all", "not the lowest"])
def test_a_result_that_changes_is_seen_at_once(cache, way, declared):
    script = fresh(f"""
        local step = redis.call('HGET', '{A}', 'step')
        redis.call('HSET', '{C}', 'last', step)
        redis.call('PUBLISH', 'steps', step)
        return redis.call('INCRBY', '{B}', step)""")
    command, steps = ("EVAL", script, len(declared), *declared), [1] * RUNS + [100] * 3
    cache.hset(A, "step", 1)
    with cache.pubsub(ignore_subscribe_messages=True) as listener:
        listener.subscribe("steps")
        wait_until(lambda: cache.pubsub_numsub("steps")[0][1])
        sums = [cache.execute_command(*command) for _ in range(RUNS)]
        cache.hset(A, "step", 100)
        if way == "alone":
            sums += [cache.execute_command(*command) for _ in range(3)]
        else:
            sums += together(cache, [command] * 3, way == "transaction")
        heard = [int(wait_until(lambda: listener.get_message(timeout=0.1))["data"]) for _ in steps]
    assert (sums, heard, cache.hget(C, "last")) == (list(itertools.accumulate(steps)), steps, b"100")


def test_a_predicted_write_that_fails_ends_its_script_there(cache):
    script = fresh(f"redis.call('INCR', KEYS[1]) redis.call('SADD', '{A}', 1) redis.call('INCR', '{C}')")
    train(cache, script)
    cache.set(A, "text")
    with pytest.raises(ResponseError, match="wrong kind"):
        cache.eval(script, 1, B)
    assert cache.mget(B, C) == [b"%d" % (RUNS + 1), b"%d" % RUNS]


def test_a_wrong_prediction_keeps_no_script_in_a_loop(cache):
    script = fresh(f"if not redis.call('GET', '{A}') then while ARGV[1] do end end return 7")
    train(cache, script)
    cache.set(A, 1)
    assert cache.eval(script, 1, B, "loop") == 7


def test_a_wrong_prediction_is_not_logged(instance, cache):
    script = fresh(f"redis.log(redis.LOG_WARNING, ARGV[1] .. redis.call('GET', '{A}'))")
    cache.set(A, "old")
    train(cache, script, "before-")
    cache.set(A, "new")
    cache.eval(script, 1, B, "after-")
    wait_until(lambda: "after-new" in instance.log())
    assert "after-old" not in instance.log()


def test_a_function_keeps_no_wrong_prediction(cache):
    cache.function_load("""#!lua name=seen
        local seen = ''
        redis.register_function('see', function(keys)
            seen = seen .. redis.call('GET', keys[1])
            seen = seen .. redis.call('HGET', keys[2], 'f')
            return seen
        end)""")
    commands = [("EVAL", fresh("redis.call('SET', KEYS[1], redis.call('HGET', KEYS[2], 'f'))"), 2, B, A)]
    commands.append(("FCALL", "see", 2, B, A))
    cache.hset(A, "f", "a")
    for command in commands * RUNS:
        cache.execute_command(*command)
    cache.hset(A, "f", "b")
    assert together(cache, commands, False)[1] == b"aa" * RUNS + b"bb"


@pytest.mark.parametrize("key", [B + "filled", C])
def test_a_fill_is_not_lost_to_a_wrong_prediction(cache, key):
    script = fresh(
        f"redis.call('FILL', '{key}', ARGV[1], 'loaded') return redis.call('SADD', '{A}', ARGV[2])"
    )
    for member in [*range(RUNS), 0]:
        cache.delete(key)
        cache.eval(script, 1, B, cache.execute_command("LEASE", key, "holder", 5000)[1], member)
        assert cache.get(key) == b"loaded"


def test_no_lease_is_taken_on_a_wrong_prediction(cache):
    script = fresh(
        f"if not redis.call('GET', '{A}') and ARGV[1] then redis.call('LEASE', KEYS[1], 'ghost', 5000) end"
    )
    train(cache, script)
    cache.set(A, 1)
    cache.eval(script, 1, B, "lease")
    assert cache.execute_command("LEASE", B, "holder", 5000)[0] != "BUSY"


def test_predicted_writes_get_the_memory_that_real_ones_get(cache):
    """In a full shard a script's first write is refused, and its later ones are not."""
    first = fresh(f"redis.call('SET', '{A}1', ARGV[1]) return redis.call('RPUSH', '{A}2', ARGV[1])")
    later = fresh(f"redis.call('DEL', '{A}3') return redis.call('RPUSH', '{A}4', ARGV[1])")
    for script in (first, later):
        train(cache, script, "x")
    numbers = itertools.count()
    for size in (100_000, 1000):
        with pytest.raises(OutOfMemory):
            while True:
                cache.set(f"{A}-{next(numbers)}", bytes(size))
    with pytest.raises(OutOfMemory):
        cache.eval(first, 1, B, bytes(50_000))
    assert cache.eval(later, 1, B, bytes(50_000)) == RUNS + 1
    assert (cache.get(f"{A}1"), cache.llen(f"{A}2")) == (b"x", RUNS)


QUEUE = """
    local jobs, state, settings = unpack(KEYS)
    if redis.call('HGET', settings, 'paused') then return 'paused' end
    local found = {redis.call('EXISTS', state), redis.call('HSET', state, 'last', ARGV[1])}
    if ARGV[1] == 'add' then
        redis.call('LPUSH', jobs, redis.call('HINCRBY', state, 'id', 1))
    else
        found[3] = redis.pcall('RPOP', jobs) or 0
    end
    local added = redis.call('SADD', state .. 'set', ARGV[1])
    found[#found + 1] = added + redis.call('SREM', state .. 'set', 'add')
    return found"""


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(3))
def test_scripts_over_three_shards_do_what_they_do_in_one(cache, seed):
    def run(tags):
        chance, results = random.Random(seed), []
        jobs, state, settings = keys = [
            tag + name for tag, name in zip(tags, ("j", "st", "set"), strict=True)
        ]
        rare = [
            ("HSET", settings, "paused", 1),
            ("DEL", state, jobs),
            ("SET", jobs, 1),
            ("DEL", state + "set"),
        ]
        for script in map(fresh, [QUEUE] * 4):
            for _ in range(60):
                words = chance.choices(("add", "take"), (5, 1), k=chance.choice((1, 1, 4)))
                commands = [("EVAL", script, 3, *keys, word) for word in words]
                if chance.random() < 0.06:
                    commands = [chance.choice(rare), *commands, ("DEL", settings, jobs)]
                found = together(cache, commands, chance.random() < 0.1)
                # An error ends with the script's SHA-1.
                results += [repr(one).partition(" script: ")[0] for one in found]
        return [*results, cache.lrange(jobs, 0, -1), cache.hgetall(state)]

    spread = run(random.Random(seed).sample((A, B, C), 3))
    for ours, expected in zip(spread, run(["{one}"] * 3), strict=True):
        assert ours == expected
