"""What one set of rules allows of commands, keys and channels. A user has one, and one more for each selector. No I/O."""

Denial = tuple[str, str]
"""("command" | "key" | "channel", what is not allowed)."""


def to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


class Permissions:
    """Begins with nothing allowed. `_engine.Rights` checks commands against it."""

    def __init__(self) -> None:
        self.begins_with_all = False
        self.commands: frozenset[str] = frozenset()
        self.first_args: dict[str, frozenset[str]] = {}
        """Commands that are allowed with these first arguments only."""
        self.all_keys = False
        self.keys: dict[tuple[str, int], bool] = {}
        """An ordered set of (pattern, READ and WRITE)."""
        self.all_channels = False
        self.channels: dict[str, bool] = {}
        """An ordered set of patterns."""

    def add_pattern(self, pattern: str, kind: int) -> None:
        """Allow keys like these to be read, written or both."""
        self.keys[pattern, kind] = True

    def add_channel(self, pattern: str) -> None:
        """Allow channels like these."""
        self.channels[pattern] = True
