"""How many replicas must have acknowledged a write: `ack` as a number, "quorum", "all" or "standby"."""

from ..._engine import NAMED_ACKS, needed_acks
from ...errors import ConfigError
from ...limits import REPLICAS_MAX

Ack = int | str


def parse_ack(text: int | str) -> Ack:
    """0 to 32, "quorum", "all" or "standby". Raises ConfigError."""
    if isinstance(text, str) and text in NAMED_ACKS:
        return text
    try:
        number = int(text)
    except (TypeError, ValueError):
        number = -1
    if isinstance(text, bool) or not 0 <= number <= REPLICAS_MAX:
        raise ConfigError(f"ack is {text!r}; it must be 0 to {REPLICAS_MAX}, 'quorum', 'all' or 'standby'")
    return number


def ack_level(ack: Ack) -> int:
    """The engine's form: the number itself, or `~index` in NAMED_ACKS."""
    return ack if isinstance(ack, int) else ~NAMED_ACKS.index(ack)


def needed(ack: Ack, replicas: int, has_standby: bool = False) -> int:
    """Acknowledgements for `ack` when `replicas` replicas count. A quorum is a majority of all copies, the primary's being one of them."""
    return needed_acks(ack_level(ack), replicas, has_standby)
