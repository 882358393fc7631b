"""The commands for scripts and functions as methods, with redis-py's names and arguments, and scripts as objects."""

from __future__ import annotations

import hashlib
from typing import Any

from ...errors import ResponseError
from ..requests.arguments import Key, Value
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class ScriptMethods(Methods):
    """Lua scripts and functions. They are atomic, also across shards (docs/guides/scripting.md)."""

    __slots__ = ()

    def eval(self, script: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Run a script and return its result. The first `numkeys` of `keys_and_args` are keys."""
        return self._run(("EVAL", script, numkeys, *keys_and_args), timeout)

    def eval_ro(self, script: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Like `eval`, for a read-only script."""
        return self._run(("EVAL_RO", script, numkeys, *keys_and_args), timeout)

    def evalsha(self, sha: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Like `eval`, by the script's SHA-1. Raise ResponseError (NOSCRIPT) if it is not loaded."""
        return self._run(("EVALSHA", sha, numkeys, *keys_and_args), timeout)

    def evalsha_ro(self, sha: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Like `evalsha`, for a read-only script."""
        return self._run(("EVALSHA_RO", sha, numkeys, *keys_and_args), timeout)

    def script_load(self, script: Key, *, timeout: Timeout = None) -> Result[str]:
        """Load a script and return its SHA-1 as a hexadecimal str."""
        return self._run(("SCRIPT", "LOAD", script), timeout)

    def script_exists(self, *shas: Key, timeout: Timeout = None) -> Result[list[bool]]:
        """Return a list of bools: whether each script is loaded."""
        return self._run(("SCRIPT", "EXISTS", *shas), timeout)

    def script_flush(self, sync_type: str | None = None, *, timeout: Timeout = None) -> Result[bool]:
        """Unload all scripts. Return True."""
        return self._run(("SCRIPT", "FLUSH", *((sync_type,) if sync_type else ())), timeout)

    def function_load(self, code: Key, replace: bool = False, *, timeout: Timeout = None) -> Result[Data]:
        """Load a function library and return its name."""
        return self._run(("FUNCTION", "LOAD", *(("REPLACE",) if replace else ()), code), timeout)

    def function_delete(self, library: Key, *, timeout: Timeout = None) -> Result[bool]:
        """Delete a function library. Return True."""
        return self._run(("FUNCTION", "DELETE", library), timeout)

    def function_flush(self, mode: str = "SYNC", *, timeout: Timeout = None) -> Result[bool]:
        """Delete all function libraries. Return True."""
        return self._run(("FUNCTION", "FLUSH", mode), timeout)

    def function_list(self, library: Key | None = None, withcode: bool = False, *, timeout: Timeout = None) -> Result[list[dict[Data, Any]]]:
        """Return a dict for each library whose name matches the pattern `library`."""
        named = ("LIBRARYNAME", library) if library is not None else ()
        return self._run(("FUNCTION", "LIST", *named, *(("WITHCODE",) if withcode else ())), timeout)

    def function_stats(self, *, timeout: Timeout = None) -> Result[dict[Data, Any]]:
        """Return a dict with the numbers of libraries and functions."""
        return self._run(("FUNCTION", "STATS"), timeout)

    def function_dump(self, *, timeout: Timeout = None) -> Result[bytes]:
        """Return all libraries as bytes, for `function_restore`."""
        return self._run(("FUNCTION", "DUMP"), timeout)

    def function_restore(self, payload: bytes, policy: str = "APPEND", *, timeout: Timeout = None) -> Result[bool]:
        """Restore a dump with the policy APPEND, REPLACE or FLUSH. Return True."""
        return self._run(("FUNCTION", "RESTORE", payload, policy), timeout)

    def fcall(self, function: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Call a library's function and return its result."""
        return self._run(("FCALL", function, numkeys, *keys_and_args), timeout)

    def fcall_ro(self, function: Key, numkeys: int, *keys_and_args: Value, timeout: Timeout = None) -> Result[Any]:
        """Like `fcall`, for a function with the flag `no-writes`."""
        return self._run(("FCALL_RO", function, numkeys, *keys_and_args), timeout)


class Script:
    """A callable Lua script, from `Client.register_script`. Its attribute `sha` is the hexadecimal SHA-1."""

    def __init__(self, client: Any, script: str | bytes) -> None:
        self.registered_client, self.script = client, script
        text = script.encode() if isinstance(script, str) else script
        self.sha = hashlib.sha1(text, usedforsecurity=False).hexdigest()

    def _asked(self, keys: Any, args: Any) -> tuple[Any, ...]:
        keys = tuple(keys or ())
        return (len(keys), *keys, *(args or ()))

    def __call__(self, keys: Any = None, args: Any = None, client: Any = None) -> Any:
        """Run the script by its SHA-1, or by its text if the server does not have it.

        `client` selects another client, or a pipeline, which always sends the text.
        """
        client = self.registered_client if client is None else client
        asked = self._asked(keys, args)
        if hasattr(client, "execute"):
            return client.eval(self.script, *asked)
        try:
            return client.evalsha(self.sha, *asked)
        except ResponseError as error:
            if error.code != "NOSCRIPT":
                raise
        return client.eval(self.script, *asked)


class AsyncScript(Script):
    """A `Script` of the asyncio client. Calls are awaited."""

    async def __call__(self, keys: Any = None, args: Any = None, client: Any = None) -> Any:
        """Like `Script.__call__`."""
        client = self.registered_client if client is None else client
        asked = self._asked(keys, args)
        if hasattr(client, "execute"):
            return client.eval(self.script, *asked)
        try:
            return await client.evalsha(self.sha, *asked)
        except ResponseError as error:
            if error.code != "NOSCRIPT":
                raise
        return await client.eval(self.script, *asked)
