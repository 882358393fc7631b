"""How much may wait for a client that does not read: Redis' option `client-output-buffer-limit`. No I/O."""

from typing import Final, NamedTuple

from ...errors import ConfigError
from ...limits import OPTION_DURATION_S_MAX
from ...option_values import parse_size

OPTION: Final = "client-output-buffer-limit"
_CLASSES: Final = ("normal", "slave", "pubsub")
_NAMES: Final = {"replica": "slave"}


class Limit(NamedTuple):
    """Over `hard_bytes` a client is closed at once, over `soft_bytes` after that many seconds. 0: none."""

    hard_bytes: int
    soft_bytes: int
    seconds: int


Limits = dict[str, Limit]
AT_START: Final[Limits] = {"normal": Limit(0, 0, 0), "slave": Limit(256 << 20, 64 << 20, 60), "pubsub": Limit(32 << 20, 8 << 20, 60)}
"""As Redis has them. Nobody is a `slave` here."""


def shown(limits: Limits) -> str:
    return " ".join(f"{name} {limit.hard_bytes} {limit.soft_bytes} {limit.seconds}" for name, limit in limits.items())


def checked(text: str) -> Limits:
    """Those that are named, four words each. Raises ConfigError."""
    words = text.split()
    if not words or len(words) % 4:
        raise ConfigError("Wrong number of arguments in buffer limit configuration.")
    found = {}
    for name, *numbers in zip(*(iter(words),) * 4, strict=True):
        kind = _NAMES.get(name.lower(), name.lower())
        if kind not in _CLASSES:
            raise ConfigError("Invalid client class specified in buffer limit configuration.")
        try:
            hard, soft = (int(parse_size(number)) for number in numbers[:2])  # type: ignore[call-overload]
            seconds = int(numbers[2])
        except ValueError:
            hard = soft = seconds = -1
        if hard < 0 or not (numbers[2].isascii() and numbers[2].isdigit()):
            raise ConfigError("Error in hard, soft or soft_seconds setting in buffer limit configuration.")
        found[kind] = Limit(min(hard, 2**63 - 1), min(soft, 2**63 - 1), min(seconds, OPTION_DURATION_S_MAX))
    return found
