"""Commands about the instance as methods of the clients, with redis-py's names, arguments and results."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from ...limits import ADMINISTRATION_SAVE_S
from ..requests.arguments import Key, Value
from ..requests.replies import Result
from .base import Methods, Timeout


class ServerMethods(Methods):
    """Administration. Pipelines do not have these methods."""

    __slots__ = ()

    # --- options -----------------------------------------------------------------------------------
    def config_get(self, pattern: Key = "*", *args: Key, timeout: Timeout = None) -> Result[dict[str, str]]:
        """Return a dict of the run-time options that match, under Redis' names."""
        return self._run(("CONFIG", "GET", pattern, *args), timeout)

    def config_set(self, name: Key, value: Value, *args: Value, timeout: Timeout = None) -> Result[bool]:
        """Set an option in all processes of the instance. `args` holds further names and values.
        Return True.
        """
        return self._run(("CONFIG", "SET", name, value, *args), timeout)

    # --- slow commands ------------------------------------------------------------------------------
    def slowlog_get(self, num: int | None = None, *, timeout: Timeout = None) -> Result[list[dict[str, Any]]]:
        """Return the newest `num` slow commands (default 10, -1 for all) as dicts.

        `duration` is in microseconds. The entries do not identify the client.
        """
        return self._run(("SLOWLOG", "GET") if num is None else ("SLOWLOG", "GET", num), timeout)

    def slowlog_len(self, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of entries in the slow log."""
        return self._run(("SLOWLOG", "LEN"), timeout)

    def slowlog_reset(self, *, timeout: Timeout = None) -> Result[bool]:
        """Empty the slow log. Return True."""
        return self._run(("SLOWLOG", "RESET"), timeout)

    # --- data on disk -------------------------------------------------------------------------------
    def save(self, *, timeout: Timeout = None) -> Result[bool]:
        """Write a snapshot and wait for it, by default for as long as it makes progress. Return True."""
        return self._run(("SAVE",), ADMINISTRATION_SAVE_S if timeout is None else timeout)

    def bgsave(self, schedule: bool = True, *, timeout: Timeout = None) -> Result[bool]:
        """Start a snapshot in the background. Return True."""
        return self._run(("BGSAVE",), timeout)

    def bgrewriteaof(self, *, timeout: Timeout = None) -> Result[bool]:
        """Start a snapshot, after which older segments of the append-only file are deleted. Return True."""
        return self._run(("BGREWRITEAOF",), timeout)

    def lastsave(self, *, timeout: Timeout = None) -> Result[datetime]:
        """Return when the last snapshot finished, or else when the worker started, as a local datetime."""
        return self._run(("LASTSAVE",), timeout)

    # --- the client itself ---------------------------------------------------------------------------
    def client_id(self, *, timeout: Timeout = None) -> Result[int]:
        """Return the ID of this client object, which is unique on the host."""
        return self._run(("CLIENT", "ID"), timeout)

    def client_setname(self, name: str, *, timeout: Timeout = None) -> Result[bool]:
        """Name this client object. The server does not see the name. Return True."""
        return self._run(("CLIENT", "SETNAME", name), timeout)

    def client_getname(self, *, timeout: Timeout = None) -> Result[str | None]:
        """Return the name from `client_setname`, or None."""
        return self._run(("CLIENT", "GETNAME"), timeout)
