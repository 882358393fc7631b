"""Control calls that concern only the shard's engine (docs/internals/protocol.md)."""

from typing import Any, Final

from ... import _engine
from ...errors import ProtocolError
from ...limits import (
    ROOM_SPARED_KEYS_MAX,
    ROOM_WAIT_S_MAX,
    SURVEY_IDS_MAX,
    SURVEY_KEYS_BYTES_MAX,
)

_LIVE_OPTIONS: Final = (
    *("memory_bytes", "policy", "samples", "lfu_log_factor", "lfu_decay_ms"),
    *(f"{kind}_compact_{what}" for kind in ("hash", "list", "set", "zset") for what in ("entries", "bytes")),
    *("stream_node_entries", "slow_us", "slow_entries", "spike_ms"),
)


def answer_owner_call(owner: _engine.Owner, call: str, arguments: dict[str, Any], log: Any) -> Any:
    """Raises ProtocolError for an unknown call."""
    if call == "slow_log":
        return owner.slow_log(clear=bool(arguments.get("clear")))
    if call == "ticks":
        return owner.ticks_ms()
    if call == "collection_keys":
        return owner.collection_keys(
            arguments["ids"][:SURVEY_IDS_MAX], arguments["slots"], SURVEY_KEYS_BYTES_MAX
        )
    if call == "collection_size":
        return list(owner.collection_size(arguments["id"], arguments["slot"]) or ())
    if call == "spare":
        duration_ms = min(arguments["duration_ms"], int(ROOM_WAIT_S_MAX * 1000))
        return _engine.spare_keys(
            owner, arguments["token"], arguments["keys"][:ROOM_SPARED_KEYS_MAX], duration_ms
        )
    if call == "spike":
        return owner.note_spike(int(arguments["ns"]))
    if call == "spikes":
        for event in arguments.get("forget", ()):
            owner.forget_spikes(event)
        return owner.spikes()
    if call == "configure":
        unknown = set(arguments) - set(_LIVE_OPTIONS)
        if unknown:
            raise ProtocolError(f"cannot be changed at run time: {', '.join(sorted(map(str, unknown)))}")
        if arguments:
            owner.configure(**arguments)
            log.info("options changed", **arguments)
        stats = owner.stats()
        return {name: stats[name] for name in _LIVE_OPTIONS if name in stats}
    raise ProtocolError(f"unknown control call {call!r}")
