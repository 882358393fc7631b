"""What a client asks for with each request: acknowledgements and retries for writes, freshness for reads. No I/O."""

from dataclasses import dataclass
from functools import cached_property
from typing import Any

from ...errors import ConfigError
from ...protocol.wire.codec import encode_options
from ...protocol.wire.needs import Ack, parse_ack


@dataclass(frozen=True)
class RequestOptions:
    """Raises ConfigError for values that cannot be."""

    ack: Ack | None = None
    """Replicas that must have a write before it returns: a number, "quorum", "all"; None: as the instance says."""
    ack_timeout: float | None = None
    """Seconds to wait for them."""
    max_staleness: float | None = None
    """Seconds that a replica may be behind when it answers a read."""
    read_from_replicas: bool = False
    """Whether reads over TCP go to all nodes of a replica set in turn."""
    retry_writes: bool = True
    """Whether an idempotent write that may have run is repeated."""

    def __post_init__(self) -> None:
        if type(self.retry_writes) is not bool:
            raise ConfigError(f"retry_writes is {self.retry_writes!r}; it must be True or False")
        if self.read_from_replicas and self.max_staleness is None:
            raise ConfigError("read_from_replicas needs max_staleness, the seconds that a replica may lag")
        if self.ack is not None:
            parse_ack(self.ack)
        for name in ("ack_timeout", "max_staleness"):
            value = getattr(self, name)
            if value is not None and not value > 0:
                raise ConfigError(f"{name} is {value!r}; it must be a number of seconds above 0")

    @cached_property
    def for_reads(self) -> bytes:
        """What stands before a batch of reads; empty: nothing."""
        return b"" if self.max_staleness is None else encode_options({"max_staleness_ms": int(self.max_staleness * 1000)})

    @cached_property
    def for_writes(self) -> bytes:
        """What stands before a batch that may write; empty: nothing."""
        options: dict[str, Any] = {}
        if self.ack is not None:
            options["ack"] = self.ack
        if self.ack_timeout is not None:
            options["ack_timeout_ms"] = max(1, int(self.ack_timeout * 1000))
        return encode_options(options) if options else b""


NO_OPTIONS = RequestOptions()
