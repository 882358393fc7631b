"""`Cache.check`: finds at start-up what would make a later call fail."""

import os

from ..errors import ConfigError, ReadOnly
from ..limits import CACHE_CHECK_TTL_MS
from .drivers import Driver
from .encoding.pickle_keys import REMEDY
from .replica_sets.sets import set_clients


async def check(driver: Driver, *, pickle: bool, eviction: bool) -> None:
    driver.state.outage.end()
    await driver.open_all()
    codec = driver.state.codec
    if pickle and not codec.secrets and not codec.is_private():
        raise ConfigError(
            "dataclasses, Pydantic models and other objects need pickle, and other users can write to this "
            f"instance: {REMEDY}. If you store only built-in types, call check(pickle=False)"
        )
    for target in set_clients(driver.client):
        # Every worker of the set answers INFO.
        info = await driver.result(target.client.info())
        if eviction:
            _check_policy(info["maxmemory_policy"], has_ttl=driver.state.ttl_ms is not None)
    await _check_writes(driver)


def _check_policy(policy: str, *, has_ttl: bool) -> None:
    remedy = "start the server with `--policy allkeys-density`, or accept this with check(eviction=False)"
    if policy == "noeviction":
        raise ConfigError(f"the eviction policy is noeviction, so writes fail once memory is full: {remedy}")
    if policy.startswith("volatile-") and not has_ttl:
        raise ConfigError(
            f"the eviction policy {policy} evicts only keys with a TTL, and this cache has no default TTL, "
            f"so writes can fail once memory is full: pass Cache(ttl=SECONDS), {remedy}"
        )


async def _check_writes(driver: Driver) -> None:
    """Real commands meet every condition that later ones do: role, `ack`, disk, memory, `max_staleness`."""
    name = driver.state.name(f"check:{os.urandom(8).hex()}")
    try:
        await driver.call("SET", name, "", "PX", CACHE_CHECK_TTL_MS)
    except ReadOnly as error:
        remedy = "connect to its primary, or start the replica with `--forward-writes`"
        raise ReadOnly(error.code, f"this instance is a read-only replica: {remedy}") from error
    await driver.call("DEL", name)
    await driver.call("GET", name)
