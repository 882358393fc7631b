"""`--operator-keys`: which CURVE keys may change roles, or take one (docs/operations/security.md)."""

import time
from collections.abc import Callable, Iterable
from typing import Any

from ....errors import ConfigError, ResponseError
from ....limits import ALLOWED_RELOAD_S
from ....protocol.connections import curve
from ....protocol.connections.allowed import AllowList
from ....protocol.connections.security import Security
from ....protocol.shm.cluster import ClusterRegion


def check_operator_keys(path: str, mode: str, endpoints: Iterable[str]) -> None:
    """`endpoints`: where relay and agent listen. Raises ConfigError."""
    try:
        curve.load_allowed(path)
    except ConfigError as error:
        raise ConfigError(f"operator_keys: {error}") from None
    for endpoint in endpoints:
        if endpoint and not curve.needs_curve(mode, endpoint):
            raise ConfigError(
                f"operator_keys: {endpoint} does not use CURVE, so callers have no keys: use --curve on"
            )


class Operators:
    """The operators' keys, and the nodes': this instance's, `--peer-keys`, and those in the cluster."""

    def __init__(
        self,
        path: str,
        security: Security,
        region: ClusterRegion | None,
        log: Any,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises ConfigError."""
        self._listed = AllowList(path, log, clock)
        self._security, self._region, self._log, self._clock = security, region, log, clock
        security.lists.append(self._listed)
        self._registered: set[bytes] = set()
        self._read_at = self._log_at = clock()

    def check(self, key: str, call: str) -> None:
        """`key`: the caller's; empty without CURVE. Raises ResponseError."""
        now, found = self._clock(), key.encode()
        if key and (self._is_node(found) or self._listed.has(found)):
            return
        if now >= self._log_at:
            self._log_at = now + ALLOWED_RELOAD_S
            self._log.warning("a key that may not change roles was refused", call=call, key=key)
        raise ResponseError(
            "DENIED",
            f"{call!r} needs a node's key, or one of the server's --operator-keys; this key is neither",
        )

    def keeps(self, key: bytes) -> bool:
        """Whether the key may go on with what it has begun."""
        return self._is_node(key) or self._listed.keeps(key)

    def _is_node(self, key: bytes) -> bool:
        if self._region is not None and self._clock() >= self._read_at:
            self._read_at = self._clock() + ALLOWED_RELOAD_S
            self._registered = {node.key.encode() for node in self._region.memory().nodes.values()}
        return key in self._registered or self._security.is_own_or_peer(key)
