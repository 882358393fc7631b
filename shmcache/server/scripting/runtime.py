"""One Lua of one worker: its functions for the host, the host's functions for it. Says nothing of what a script does to the cache.

Lua's memory is limited while a script runs and only then: an allocation that fails while Python talks to Lua ends the process.
"""

import hashlib
import random
import signal
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from importlib import resources
from math import nan
from pathlib import Path
from typing import Any, Final

from ..._engine import CommandError, Owner, QuickScripts, ScriptCalls, search_pattern, search_text
from ...errors import ResponseError, from_reply
from ...limits import (
    SCRIPT_COMMAND_BYTES_MAX,
    SCRIPT_DEPTH_MAX,
    SCRIPT_GRACE_S,
    SCRIPT_HOOK_INSTRUCTIONS,
    SCRIPT_HOOK_INSTRUCTIONS_MAX,
    SCRIPT_LOOK_S,
    SCRIPT_MEMORY_BYTES_MAX,
    SCRIPT_NESTED_MAX,
    SCRIPT_NOTICE_S,
    SCRIPT_PATTERN_BYTES_MAX,
    SCRIPT_PATTERN_STEPS,
    SCRIPT_PIECE_ARGUMENTS,
    SCRIPT_QUICK_STEPS,
    SCRIPT_SORTED_MAX,
    SCRIPTS_COMPILED_BYTES_MAX,
    SCRIPTS_MEMORY_BYTES_MAX,
)
from ..common.versions import REDIS_VERSION
from . import lua_modules
from .reply_builder import Builder, error_of, truncated

_VERSION_NUMBER: Final = 0x00070400
_LEVELS: Final = ("debug", "debug", "info", "warning")
_NAMES: Final = ("prelude.lua", "lua_modules.lua", "values.lua", "patterns.lua")


class TimeIsUp(Exception):
    """A script was ended by its time limit, or by SCRIPT KILL."""


def refusal(error: CommandError) -> Exception:
    """What a script is told of the engine's."""
    if error.code == "MOVED":
        return ResponseError("CROSSSLOT", "Script attempted to access a key of another shard: declare all keys, with one {hash tag}")
    return from_reply(error.code, error.message)


def _deny(_object: Any, _name: Any, _is_setting: bool) -> Any:
    raise AttributeError("scripts cannot access Python objects")


class Runtime:
    """`command` carries out one command of a script: arguments -> value for `to_lua`, or a ResponseError."""

    def __init__(
        self,
        owner: Owner,
        direct: Sequence[str],
        command: Callable[[list[bytes]], Any],
        verdict: Callable[[list[bytes]], bool | None],
        log: Any,
        time_limit_s: float,
        marker: Path,
        finish: Callable[[str, Any], Any],
    ) -> None:
        """`direct`: commands that `owner` carries out while `calls.is_on`. `verdict`: whether the caller may do that; None if there is no such command. `marker`: the file that says that a script runs; the
        same with `.kill` asks for its end. `finish`: (SHA-1, what came out of Lua) of a script that `quick` began, and where something was not usual -> result.
        """
        self._command, self._verdict, self._log, self._time_limit_s = command, verdict, log, time_limit_s
        self._owner, self._direct, self._finish = owner, direct, finish
        self._marker, self._kill = marker, marker.with_suffix(".kill")
        self.builder = Builder()
        self.calls: ScriptCalls = None  # type: ignore[assignment]
        self.described: Callable[[], bytes] = bytes
        """What the marker says of the script that runs."""
        self.register: Callable[[str, str, list[str]], str | None] = lambda _name, _text, _flags: None
        self._failed: tuple[str, str, int, bool] | None = None
        self._until = self._noticed = 0.0
        self._is_marked = False
        self._pace = SCRIPT_HOOK_INSTRUCTIONS
        """Instructions until the hook looks again."""
        self._looked = 0.0
        self._earlier: list[bytes] = []
        """Arguments of a command that is yet to come, if they are many."""
        self.is_expired = False
        self.touched: Callable[[str], None] = lambda _sha: None
        """A script is used, but not by `eval`."""
        self._begin()

    @property
    def memory_bytes(self) -> int:
        """That Lua takes."""
        return int(self._lua.get_memory_used(True))

    def _begin(self) -> None:
        from lupa import luajit21

        self._compiled: OrderedDict[str, int] = OrderedDict()
        """Bytes of the scripts that Lua has ready, the one not used for longest first."""
        self._compiled_bytes = 0
        lua = self._lua = luajit21.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=False,
            attribute_filter=_deny,
            max_memory=SCRIPT_MEMORY_BYTES_MAX,
        )
        lua.set_max_memory(0)
        if self.calls is not None:
            self.calls.close()
        self.calls = ScriptCalls(self._owner, self._on_command, self._on_reply, self._direct, lua.get_memory_used, lua.set_max_memory, SCRIPT_MEMORY_BYTES_MAX)
        # Compiled code calls no hooks, which end what takes too long.
        lua.execute(b"jit.off()")
        self._box = lua.table()
        build = self.builder
        host = {
            "command": self.calls, "more": self._on_more, "seed": lambda *_: random.getrandbits(31), "verdict": self._on_verdict, "expired": self._on_expired, "look": self._on_look, "search": self._on_search, "find": self._on_find, "sha1": self._on_sha1, "log": self._on_log,
            "limit": self.calls.limit,
            "failed": self._on_failed, "register": self._on_register, "set_resp": self._on_set_resp, "is_over": lambda *_: build.is_over,
            "open": build.open, "close": build.close, "text": build.text, "integer": build.integer, "number": build.number,
            "boolean": build.boolean, "truth": build.truth, "double": build.double, "error": build.error, "status": build.status,
            "none": build.none, "several": build.several, "begin": lambda *_: build.clear(), "library": self._on_library, "bit": lua_modules.bit,
        }  # fmt: skip
        limits = {
            "memory": SCRIPT_MEMORY_BYTES_MAX,
            "instructions": SCRIPT_HOOK_INSTRUCTIONS,
            "nested": SCRIPT_NESTED_MAX,
            "pattern": SCRIPT_PATTERN_BYTES_MAX,
            "quick": SCRIPT_QUICK_STEPS,
            "steps": SCRIPT_PATTERN_STEPS,
            "sorted": SCRIPT_SORTED_MAX,
            "depth": SCRIPT_DEPTH_MAX,
            "arguments": SCRIPT_PIECE_ARGUMENTS,
            "command_bytes": SCRIPT_COMMAND_BYTES_MAX,
            "version": REDIS_VERSION.encode(),
            "version_number": _VERSION_NUMBER,
        }
        # Errors name the chunk that raises them: the prelude takes its own name for the script's.
        name = b"=(host)"
        texts = [resources.files(__package__).joinpath(file).read_bytes() for file in _NAMES]
        self._api, shared = lua.execute(texts[0], self._table(host), self._box, self._table(limits), *(lua.compile(text, name=name) for text in texts[2:]), name=name)
        self._eval, self._fcall = self._api[b"eval"], self._api[b"fcall"]
        self.null = lua.execute(texts[1], shared, name=name)
        self._ready: dict[bytes, str] = {}
        """Scripts that `quick` may run, by their SHA-1."""
        self.quick = QuickScripts(self._owner, self.calls, self._api[b"quick"], self._finish, self._touch, self._ready, SCRIPTS_MEMORY_BYTES_MAX)
        # Not reachable from scripts, which have an environment of their own; gone all the same.
        for gone in (b"python", b"jit", b"package", b"require", b"os", b"io", b"debug", b"dofile", b"loadfile", b"module", b"newproxy", b"getfenv", b"setfenv"):
            lua.globals()[gone] = None

    def close(self) -> None:
        """Free Lua; this object is unusable afterwards.

        Lua and the engine hold its methods, and the garbage collector does not see those cycles.
        """
        self.calls.close()
        vars(self).clear()

    def _table(self, items: dict[str, Any]) -> Any:
        return self._lua.table_from({name.encode(): value for name, value in items.items()})

    # --- for the worker -----------------------------------------------------------------------------
    def compile(self, sha: str, text: bytes) -> str | None:
        """Have a script ready, which Lua may have forgotten; what is wrong with it, None if nothing."""
        if sha in self._compiled:
            self._compiled.move_to_end(sha)
            return None
        complaint = self._api[b"compile"](sha.encode(), text)
        if complaint is not None:
            return str(complaint.decode("utf-8", "replace"))
        self._compiled[sha] = len(text)
        self._compiled_bytes += len(text)
        while self._compiled_bytes > SCRIPTS_COMPILED_BYTES_MAX and len(self._compiled) > 1:
            self.forget(next(iter(self._compiled)))
        return None

    def make_quick(self, sha: str) -> None:
        """Have `quick` run this script, which is compiled and may write."""
        self._ready[sha.encode()] = sha

    def make_slow(self, sha: str | bytes) -> None:
        self._ready.pop(sha if type(sha) is bytes else str(sha).encode(), None)

    def _touch(self, sha: str) -> None:
        self._compiled.move_to_end(sha)
        self.touched(sha)

    def forget(self, sha: str) -> None:
        """Lua does; it can be compiled again."""
        self.make_slow(sha)
        size = self._compiled.pop(sha, None)
        if size is not None:
            self._compiled_bytes -= size
            self._api[b"forget"](sha.encode())

    @property
    def is_full(self) -> bool:
        """Whether Lua keeps too much, garbage left out."""
        if self.memory_bytes < SCRIPTS_MEMORY_BYTES_MAX:
            return False
        self._api[b"collect"]()
        return self.memory_bytes >= SCRIPTS_MEMORY_BYTES_MAX

    def eval(self, sha: str, keys: list[bytes], argv: list[bytes]) -> Any:
        """The result of a script, or a ResponseError. Raises TimeIsUp."""
        return self._run(self._eval, sha, keys, argv)

    def fcall(self, name: str, keys: list[bytes], argv: list[bytes]) -> Any:
        """The same of a function."""
        return self._run(self._fcall, name, keys, argv)

    def load(self, text: bytes) -> Exception | str | None:
        """Run the text of a library: an error of its running, what is wrong with its text, or None. Raises TimeIsUp."""
        self._enter()
        try:
            complaint = self._api[b"load"](text)
        finally:
            self._leave()
        if complaint is not None:
            return str(complaint.decode("utf-8", "replace"))
        return self._failure("")

    def accept(self) -> None:
        """The functions of the library that was loaded count from now on."""
        self._api[b"accept"]()

    def drop(self, name: str) -> None:
        self._api[b"drop"](name.encode())

    def _run(self, how: Any, name: str, keys: list[bytes], argv: list[bytes]) -> Any:
        build, table = self.builder, self._lua.table_from
        build.is_resp3 = False
        self._enter()
        try:
            result = how(name.encode(), table(keys), table(argv))
        finally:
            self._leave()
        return self._outcome(name, result)

    def finished(self, sha: str, result: Any) -> Any:
        """As `eval`, of a script that `quick` has run."""
        self._leave()
        try:
            if type(result) is bool and self._failure(sha) is None:
                return "OK" if result else None
            return self._outcome(sha, result)
        finally:
            self.builder.is_resp3 = False

    def _outcome(self, name: str, result: Any) -> Any:
        build = self.builder
        if (failure := self._failure(name)) is not None:
            build.clear()
            return failure
        if type(result) is bytes:
            return result
        if result is None:
            return build.take()
        return build.truth_of(result) if type(result) is bool else truncated(result)

    def _enter(self, begun_s: float | None = None) -> None:
        """A script's time begins, or has begun."""
        self.calls.is_timed = True
        now = self._looked = begun_s or time.monotonic()
        self._pace = SCRIPT_HOOK_INSTRUCTIONS
        self._until = now + self._time_limit_s
        self._noticed = now + SCRIPT_NOTICE_S

    def _leave(self) -> None:
        if self.calls.is_running:
            self.calls.limit(False)
        if self._is_marked:
            self._is_marked = False
            signal.setitimer(signal.ITIMER_REAL, 0)
            self._marker.unlink(missing_ok=True)
            self._kill.unlink(missing_ok=True)

    def _failure(self, name: str) -> Exception | None:
        if self.is_expired:
            self.is_expired, self._failed = False, None
            self._earlier.clear()
            raise TimeIsUp
        if self._failed is None:
            return None
        (text, source, line, is_bare), self._failed = self._failed, None
        self._earlier.clear()
        if "not enough memory" in text:
            # What it made is garbage, but nothing is known of the state of Lua: begin anew.
            self._begin()
            return ResponseErrorReset("ERR", "the script needs too much memory")
        if name and not is_bare:
            text = f"{text} script: {name}, on {source or '@user_script'}:{line}."
        return error_of(text)

    # --- for Lua: nothing raises, nothing is returned but numbers and booleans ---------------------------
    def _put(self, value: Any) -> None:
        self._box[1] = value

    def _lifted(self, work: Callable[..., bool | int], *args: Any) -> bool | int:
        """Call that without the limit of memory."""
        self.calls.lift()
        try:
            return work(*args)
        except Exception as error:
            self._log.exception("a built-in function for scripts failed")
            self._put(self._table({"err": f"ERR internal: {error!r}".encode()}))
            return True
        finally:
            self.calls.restore()

    def _on_command(self, *args: Any) -> bool | int:
        """An integer reply; any other is put: whether it is an error."""
        words = list(args)
        if self._earlier:
            words, self._earlier = self._earlier + words, []
        return self._lifted(self._carry_out, words)

    def _on_reply(self, reply: Any) -> float:
        """Puts a reply of the owner's: whether it is an error. OK, the usual one, is the number that is none: Lua makes it itself."""
        if type(reply) is bytes:
            self.calls.lift()
            self._box[1] = reply
            self.calls.restore()
            return False
        if reply == "OK":
            return nan
        is_error = isinstance(reply, CommandError)
        return self._lifted(self._given, refusal(reply) if is_error else reply)

    def _on_more(self, *args: Any) -> None:
        self._earlier += args

    def _on_verdict(self, *args: Any) -> bool | int:
        """Puts true, false, or nil for a command that there is not."""

        def work() -> bool:
            self._put(self._verdict(list(args)))
            return False

        return self._lifted(work)

    def _carry_out(self, args: list[bytes]) -> bool | int:
        return self._given(self._command(args))

    def _given(self, result: Any) -> bool | int:
        kind = type(result)
        if kind is int:
            return result  # type: ignore[no-any-return]
        self._box[1] = result if kind is bytes else self.to_lua(result)
        return isinstance(result, ResponseError)

    def to_lua(self, value: Any) -> Any:
        """A reply as scripts see it."""
        kind = type(value)
        if kind is bytes or kind is int:
            return value
        if value is None:
            return None if self.builder.is_resp3 else False
        if kind is list or kind is tuple:
            return self._lua.table_from({at: made for at, item in enumerate(value, 1) if (made := self.to_lua(item)) is not None})
        if kind is str:
            return self._table({"ok": value.encode()})
        if isinstance(value, ResponseError):
            return self._table({"err": f"{value.code} {value.message}".encode()})
        if kind is bool:
            return value
        if kind is float:
            return self._table({"double": value})
        if kind is dict:
            return self._table({"map": self._lua.table_from({self.to_lua(key): self.to_lua(item) for key, item in value.items()})})
        return self._table({"set": self._lua.table_from({self.to_lua(item): True for item in value})})

    def _on_expired(self, *_: Any) -> bool:
        if not self.calls.is_timed:
            self._enter(self.calls.begun_us / 1e6)
        if self.is_expired:
            return True
        now = time.monotonic()
        if now >= self._noticed:
            self._notice(now)
        if now >= self._until:
            self.is_expired = True
        return self.is_expired

    def _on_look(self, *_: Any) -> int:
        """Instructions until the next look: 1 when the time is over."""
        is_expired, before = self._on_expired(), self._looked
        if is_expired:
            return 1
        self._looked = time.monotonic()
        took = self._looked - before
        if took > SCRIPT_LOOK_S:
            self._pace = max(2, int(self._pace * SCRIPT_LOOK_S / took))
        elif took < SCRIPT_LOOK_S / 4:
            self._pace = min(self._pace * 4, SCRIPT_HOOK_INSTRUCTIONS_MAX)
        return self._pace

    def _notice(self, now: float) -> None:
        self._noticed = now + SCRIPT_NOTICE_S / 5
        try:
            if not self._is_marked:
                self._is_marked = True
                # What no hook ends the kernel does, and all of the worker with it.
                signal.setitimer(signal.ITIMER_REAL, self._until - now + SCRIPT_GRACE_S)
                self._kill.unlink(missing_ok=True)
                self._marker.write_bytes(self.described())
            elif self._kill.exists():
                self.is_expired = True
        except OSError:
            # The time limit ends it all the same.
            pass

    def _searched(self, work: Callable[[float], Any]) -> bool | int:
        """Puts what a search has found, or what is wrong with it (True)."""

        def search() -> bool:
            try:
                self._on_expired()
                self._put(work(self._until - time.monotonic()))
                return False
            except ValueError as error:
                self._put(str(error).encode())
            except TimeoutError:
                self.is_expired = True
                self._put(b"the search takes too long")
            return True

        return self._lifted(search)

    def _on_search(self, text: bytes, pattern: bytes, at: float, most: float, has_anchor: Any, *_: Any) -> bool | int:
        """Puts rows of numbers, and behind them how many captures the pattern has."""

        def work(left_s: float) -> Any:
            captures, rows = search_pattern(text, pattern, int(at), int(most), left_s, bool(has_anchor))
            rows.append(captures)
            return self._lua.table_from(rows)

        return self._searched(work)

    def _on_find(self, text: bytes, wanted: bytes, at: float, *_: Any) -> bool | int:
        return self._searched(lambda left_s: search_text(text, wanted, int(at), left_s))

    def _on_sha1(self, text: bytes, *_: Any) -> bool | int:
        def work() -> bool:
            self._put(hashlib.sha1(text, usedforsecurity=False).hexdigest().encode())
            return False

        return self._lifted(work)

    def _on_log(self, level: float, text: bytes, *_: Any) -> None:
        getattr(self._log, _LEVELS[int(level)])("script", text=text[:4096].decode("utf-8", "replace"))

    def _on_failed(self, text: bytes, source: bytes, line: Any, is_bare: Any, *_: Any) -> None:
        self.calls.note()
        self._failed = text.decode("utf-8", "replace"), source.decode("utf-8", "replace"), int(line), bool(is_bare)

    def _on_register(self, name: bytes, text: bytes, flags: bytes, *_: Any) -> bool | int:
        def work() -> bool:
            words = [word for word in flags.decode("latin-1").split(",") if word]
            complaint = self.register(name.decode("latin-1"), text.decode("utf-8", "replace"), words)
            self._put(complaint.encode() if complaint else None)
            return False

        return self._lifted(work)

    def _on_set_resp(self, version: Any, *_: Any) -> None:
        self.calls.note()
        self.builder.is_resp3 = int(version) == 3
        self.calls.is_on = self.calls.is_on and not self.builder.is_resp3

    def _on_library(self, name: bytes, *args: Any) -> bool | int:
        """A function of cjson, cmsgpack or struct: its result is put, or its complaint (True)."""

        def work() -> bool:
            try:
                self._put(lua_modules.call(name.decode(), self, list(args)))
                return False
            except (ValueError, TypeError, OverflowError, RecursionError, KeyError, IndexError) as error:
                self._put(str(error).encode("utf-8", "replace"))
                return True

        return self._lifted(work)


class ResponseErrorReset(ResponseError):
    """The script's error after which nothing that was loaded is there any more."""
