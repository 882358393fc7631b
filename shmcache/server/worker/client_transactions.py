"""The calls that only earlier clients send. They stay for good.

Those clients coordinate a cross-shard transaction themselves. They prepare each shard's part, and then tell
the decider to commit. The decider aborts the transaction if it hears nothing for TRANSACTION_LEASE_MS.
"""

import time
from collections import OrderedDict
from typing import Any, Final

from ... import _engine
from ...errors import ProtocolError
from ...limits import (
    TRANSACTION_CALL_BYTES_MAX,
    TRANSACTION_HELD_S_MAX,
    TRANSACTION_LEASE_MS,
    TRANSACTION_LOOK_MS,
    TRANSACTION_OUTCOMES_MAX,
)
from ...protocol.wire import codec, frames
from ..common.shard_regions import outcome_at
from .prepared_parts import Preparing
from .replication import Refusal, split_options

_ENDING: Final = frozenset({"decide", "commit", "abandon"})
CALLS: Final = _ENDING | {"prepare"}
"""The control calls of a coordinating client."""


class ClientParts(Preparing):
    """It also holds the parts that clients prepare, and remembers how they have ended."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._outcomes: OrderedDict[int, bool] = OrderedDict()
        if self._owner.resolved is not None:
            self._note(*self._owner.resolved)

    def prepare(self, slot: int, arguments: dict[str, Any]) -> Refusal | list[Any]:
        """Run a part and hold it: [whether it is held, results]; no results if it comes too late.

        Raises ProtocolError, EngineError, KeyError, TypeError.
        """
        token, decider, flags, payload = (
            int(arguments["token"]),
            int(arguments["decider"]),
            int(arguments["flags"]),
            arguments["payload"],
        )
        options: dict[str, Any] = split_options(arguments["options"])[0] if arguments["options"] else {}
        if token in self._outcomes:
            return [False, b""]
        if not 0 <= decider <= self._shard < _engine.MAX_DECISION_SHARDS:
            raise ProtocolError(f"shard {decider} cannot decide for shard {self._shard}")
        refusal = self._replicating.refuse(flags, slot, options)
        if refusal is not None:
            return refusal
        # What cannot be waited for is refused before anything is done.
        self._replicating.ack_of(options)
        read_only = _engine.FLAG_READ_ONLY if flags & frames.READ_ONLY else 0
        scripts = _engine.FLAG_SCRIPTS if flags & frames.SCRIPTS else 0
        reply = self._owner.prepare(payload, token, decider, read_only | scripts)
        if not self._owner.prepared:
            return [False, reply]
        now = time.monotonic()
        self.token, self._decider, self._held_until = token, decider, now + TRANSACTION_HELD_S_MAX
        self._look_at = now + (TRANSACTION_LEASE_MS if decider == self._shard else TRANSACTION_LOOK_MS) / 1000
        return [True, reply]

    def decide(self, arguments: dict[str, Any]) -> bool | None:
        """Commit, for these other shards too; whether that is done. None: its outcome is unknown."""
        token, shards = int(arguments["token"]), [int(shard) for shard in arguments["shards"]]
        if token == self.token and self._decider == self._shard:
            self._owner.commit_prepared(shards)
            self._ended(True)
        return self._known(token, self._shard, shards)

    def commit(self, arguments: dict[str, Any]) -> bool | None:
        """Do what is decided; as `decide`."""
        token = int(arguments["token"])
        if token == self.token and self._decider != self._shard:
            self._end(True)
        return self._known(token, int(arguments["decider"]), [self._shard])

    def _known(self, token: int, decider: int, shards: list[int]) -> bool | None:
        """How a transaction has ended. A restarted worker finds each shard's last one at the decider."""
        if token in self._outcomes or not token:
            return self._outcomes.get(token)
        return any(outcome_at(self._instance, decider, token, shard) for shard in shards) or None

    def abandon(self, arguments: dict[str, Any]) -> bool:
        """Abort a part, also one that is still to come. Whether it was held until now."""
        token = int(arguments["token"])
        if token == self.token:
            self._end(False)
            return True
        if token not in self._outcomes:
            self._note(token, False)
        return False

    def _ended(self, is_committed: bool) -> None:
        self._note(self.token, is_committed)
        super()._ended(is_committed)

    def _note(self, token: int, is_committed: bool) -> None:
        self._outcomes[token] = is_committed
        if len(self._outcomes) > TRANSACTION_OUTCOMES_MAX:
            self._outcomes.popitem(last=False)


def is_ending(message: list[bytes]) -> bool:
    """Whether it is a call that a held shard answers: all others wait."""
    if len(message) < 3 or len(message[-1]) > TRANSACTION_CALL_BYTES_MAX:
        return False
    try:
        return (
            bool(frames.unpack_header(message[-2]).flags & frames.CONTROL)
            and codec.decode_control(message[-1])[0] in _ENDING
        )
    except ProtocolError:
        return False
