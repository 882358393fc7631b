"""Every policy evicts held locks last, and keys that only look like locks do not stop eviction."""

from collections.abc import Iterator

import pytest

from shmcache import _engine
from tests.engine.regions import Regions, execute, regions, settle

MB = 1 << 20
EVICTING = [policy for policy in _engine.POLICIES if policy != "noeviction"]
TOKEN = b"t" * 900
"""As large as the other values, so that its size does not save a lock."""
LOCKS = {
    "plain": [("SET", "plain", TOKEN, "NX", "PX", 600_000)],
    "endless": [("SET", "endless", TOKEN, "NX")],
    "awaited": [("SET", "awaited", "holder", "NX", "PX", 600_000, "WAIT", 0)],
    "extended": [("SET", "extended", TOKEN, "NX", "PX", 600_000), ("PEXPIRE", "extended", 700_000)],
    "classic": [("SETNX", "classic", TOKEN), ("EXPIRE", "classic", 600)],
    "again": [("SET", "again", TOKEN, "NX", "PX", 600_000), ("SET", "again", TOKEN, "PX", 700_000)],
    "renewed": [("SET", "renewed", TOKEN), ("SET", "renewed", TOKEN, "IFEQ", TOKEN, "PX", 600_000)],
}


@pytest.fixture
def made() -> Iterator[Regions]:
    with regions() as found:
        yield found


def take_locks(owner: _engine.Owner) -> None:
    execute(owner, [command for commands in LOCKS.values() for command in commands])


def flood(owner: _engine.Owner, count: int, *options: str, value: bytes = TOKEN) -> None:
    for start in range(0, count, 100):
        commands = [
            ("SET", b"key:%d" % number, value, "EX", 5000, *options) for number in range(start, start + 100)
        ]
        assert set(execute(owner, commands)) == {"OK"}


@pytest.mark.parametrize("policy", EVICTING)
@pytest.mark.parametrize(
    ("limit_bytes", "count"), [(MB, 2500), pytest.param(64 * MB, 175_000, marks=pytest.mark.long)]
)
def test_a_flood_evicts_no_held_lock(made, policy, limit_bytes, count):
    owner = made.create(limit_bytes, policy=policy)
    take_locks(owner)
    flood(owner, count)
    assert owner.stats()["evicted"] > count // 2
    assert owner.command("EXISTS", *LOCKS) == len(LOCKS)


@pytest.mark.parametrize("is_walked", [False, True])
def test_locks_stay_protected_after_a_restart(made, is_walked):
    owner = made.create(MB, policy="volatile-ttl")
    take_locks(owner)
    flood(owner, 900)
    del owner
    owner = made.attach()
    if is_walked:
        settle(owner)
    flood(owner, 2500)
    assert owner.command("EXISTS", *LOCKS) == len(LOCKS)


def test_locks_stay_protected_after_a_promotion(writers):
    primary, replica = writers(), writers(memory_bytes=MB, policy="volatile-ttl", replica=True).owner
    take_locks(primary.owner)
    replica.apply(primary.news())
    replica.configure(replica=False)
    flood(replica, 2500)
    assert replica.command("EXISTS", *LOCKS) == len(LOCKS)


def test_no_ordinary_write_is_taken_for_a_lock(made):
    """A batch's stamps are consecutive, but for those that locks have."""
    owner, keys = made.create(MB, policy="volatile-ttl"), [f"short:{number}" for number in range(200)]
    execute(owner, [("SET", key, TOKEN, "EX", 600) for key in keys])
    flood(owner, 2500)
    assert owner.command("EXISTS", *keys) == 0


def test_many_locks_do_not_hide_a_few_values(made):
    owner, locks = made.create(MB, policy="allkeys-lru"), [f"lock:{number}" for number in range(120)]
    execute(owner, [("SET", lock, "holder", "NX", "EX", 600) for lock in locks])
    flood(owner, 100, value=bytes(100_000))
    assert owner.command("EXISTS", *locks) == len(locks)


def test_a_cache_of_nx_keys_evicts_old_ones_and_keeps_shorter_locks(made):
    owner = made.create(MB, policy="allkeys-lru")
    take_locks(owner)
    flood(owner, 3000, "NX")
    assert owner.command("EXISTS", "plain", "awaited", "extended", "renewed") == 4
    assert owner.command("EXISTS", *(f"key:{number}" for number in range(1000))) < 200
    assert owner.command("EXISTS", *(f"key:{number}" for number in range(2700, 3000))) > 290


def test_a_released_or_overwritten_lock_is_an_ordinary_key(made):
    owner = made.create(MB, policy="volatile-ttl")
    take_locks(owner)
    owner.command("DEL", "plain")
    execute(owner, [("SET", "plain", TOKEN, "EX", 600), ("SET", "extended", "other", "EX", 600)])
    flood(owner, 2500)
    assert owner.command("EXISTS", "plain", "extended") == 0


def test_locks_go_before_a_write_is_refused(made):
    owner = made.create(MB, policy="allkeys-lru")
    execute(owner, [("SET", f"lock:{number}", TOKEN, "NX", "EX", 600) for number in range(100)])
    assert owner.command("SET", "large", bytes(MB - 70_000)) == "OK"
    assert 0 < owner.stats()["evicted"] < 100
