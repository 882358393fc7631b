"""Retry or give up: pure decisions about one request. No I/O, no clock."""


from ...errors import (
    OUTSTANDING,
    CacheTimeout,
    LimitExceeded,
    Moved,
    NotReplicated,
    OutcomeUnknown,
    ShmcacheError,
    Unavailable,
)
from ...limits import CLIENT_RETRY_DELAY_MAX_MS, CLIENT_RETRY_DELAY_MS


def tries_again(refusal: ShmcacheError) -> bool:
    """Whether a message that was refused, hence not executed, may succeed a little later."""
    if isinstance(refusal, LimitExceeded):
        return refusal.reason == OUTSTANDING
    return isinstance(refusal, Unavailable | Moved) and not isinstance(refusal, OutcomeUnknown)


def refusal_error(refusal: ShmcacheError, *, may_have_happened: bool) -> ShmcacheError:
    """What a refusal means for a request. Of one that was sent before and not answered it says only that it was not
    executed this time.
    """
    if not may_have_happened or isinstance(refusal, NotReplicated | CacheTimeout | OutcomeUnknown):
        return refusal
    unknown = OutcomeUnknown(f"the write was sent twice; the first attempt may have been executed, and the second was refused: {refusal}")
    unknown.__cause__ = refusal
    return unknown


def retry_delay(attempt: int) -> float:
    """Seconds before attempt 1, 2, ... is repeated."""
    return min(CLIENT_RETRY_DELAY_MS << min(attempt - 1, 16), CLIENT_RETRY_DELAY_MAX_MS) / 1000


def silence_error(shard: int, where: str, timeout: float, *, is_repeatable: bool) -> ShmcacheError:
    """The one error of a request that is given up."""
    if not is_repeatable:
        return OutcomeUnknown(
            f"shard {shard} of {where}: the write was sent, but no reply arrived; it may or may not have "
            "been executed"
        )
    return CacheTimeout(f"shard {shard} of {where} did not answer within {timeout:g} s")
