"""What `shmcache verify` reads from an instance's shared memory, directly or through its relay."""

from typing import Any

from shmcache._engine import Reader
from shmcache.limits import VERIFY_BATCH_KEYS


def answer(reader: Reader, shard: int, call: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """`call` is `digests`, `entries` or `large_keys`. Raises EngineError, KeyError, TypeError, ValueError."""
    if call == "large_keys":
        cursor, keys = reader.large_keys(shard, int(arguments["cursor"]), VERIFY_BATCH_KEYS)
        return {"cursor": cursor, "keys": [list(key) for key in keys]}
    now_ms, keys_only = int(arguments["now_ms"]), bool(arguments.get("keys_only"))
    if call == "digests":
        digests = reader.slot_digests(shard, now_ms, keys_only)
        return {"digests": digests, "keys": reader.shard_info(shard)["keys"]}
    found = reader.slot_entries(shard, arguments["slots"], now_ms, int(arguments["most"]), keys_only)
    return {"entries": [list(entry) for entry in found]}
