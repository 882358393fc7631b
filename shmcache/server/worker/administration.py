"""Administrative commands of the clients of this package, which a worker carries out for them: CONFIG, SLOWLOG, SAVE and its kin.

They concern other processes too, so that each runs in a thread of its own, which asks them as anybody on this host could; the worker goes on serving.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from ...errors import (
    CommandFailed,
    ConfigError,
    LimitExceeded,
    ProtocolError,
    ResponseError,
    ShmcacheError,
    Unavailable,
)
from ...limits import ADMINISTRATION_CALLS_MAX, ADMINISTRATION_S, ADMINISTRATION_SAVE_S
from ...protocol.numbers import integer
from ...protocol.shm.directory import Directory
from ...protocol.wire.channels import compile_glob
from ..common import live_options
from ..common.paths import ipc_endpoint
from ..common.settings import WorkerSettings
from ..common.supervisor_requests import ask_supervisor

Reply = Callable[[Any], None]
_START_LOOK_S: Final = 0.01
_SLOW_SHOWN: Final = 10
"""Entries of SLOWLOG GET without a number."""


class Instance:
    """The processes of an instance, as one on the same host reaches them. Every method raises ShmcacheError."""

    def __init__(self, settings: WorkerSettings) -> None:
        self._folder, self._name = settings.folder, settings.instance

    def ask(self, endpoint: str, call: str, arguments: dict[str, Any], *, timeout: float = ADMINISTRATION_S) -> Any:
        """The result of a control call."""
        # Imported late, so that a worker starts without ZeroMQ.
        from ...protocol.wire import control

        return control.call(endpoint, call, arguments, timeout)

    def workers(self, call: str, per_shard: list[dict[str, Any]] | None = None, **arguments: Any) -> list[Any]:
        """The results of all of them."""
        directory = Directory.open(self._name)
        try:
            shards = directory.snapshot().shards
        finally:
            directory.close()
        if not all(record.endpoints for record in shards):
            raise Unavailable("not all workers are running; not executed")
        return [self.ask(record.endpoints[0], call, per_shard[shard] if per_shard else arguments) for shard, record in enumerate(shards)]

    def hub(self, call: str, **arguments: Any) -> Any:
        directory = Directory.open(self._name)
        try:
            endpoints = directory.snapshot().hub_endpoints
        finally:
            directory.close()
        if not endpoints:
            raise CommandFailed("ERR", "pub/sub is turned off on this instance (--no-channels)")
        return self.ask(endpoints[0], call, arguments)

    def _keeper(self) -> str:
        return ipc_endpoint(Path(self._folder), self._name, "keeper")

    def keeper_status(self) -> dict[str, Any]:
        """Nothing if there is none."""
        found: dict[str, Any] = self.ask(self._keeper(), "status", {}) if Path(self._keeper().removeprefix("ipc://")).exists() else {}
        return found

    def keeper(self, call: str, arguments: dict[str, Any], *, timeout: float = ADMINISTRATION_S, **settings: Any) -> Any:
        """It is started if there is none; `settings`: for it, and those that come after it."""
        self.start("keeper", **settings)
        return self.ask(self._keeper(), call, arguments, timeout=timeout)

    def start(self, role: str, **settings: Any) -> None:
        """Return when the process is there."""
        until = time.monotonic() + ADMINISTRATION_S
        while not ask_supervisor(self._folder, self._name, "start", role=role, settings=settings)["ready"]:
            if time.monotonic() > until:
                raise CommandFailed("ERR", f"the {role} does not start: see the server's log")
            time.sleep(_START_LOOK_S)


class Commands:
    """What each one does. `sync`: what was asked for while there is no append-only file."""

    def __init__(self, settings: WorkerSettings) -> None:
        self._instance = Instance(settings)
        self._started_s = int(time.time())
        self._start_bytes: int = settings.memory["memory_bytes"] * settings.shards
        self._sync = "everysec"

    def carry_out(self, words: list[str], is_local: bool) -> Any:
        """The result. Raises ShmcacheError. `is_local`: the client is on this host."""
        match words:
            case ["CONFIG", "GET", _, *_]:
                return self._config_get(words[2:])
            case ["CONFIG", "SET", _, _, *_] if len(words) % 2 == 0:
                return self._config_set(words[2:], is_local)
            case ["SLOWLOG", "GET", *number] if len(number) < 2:
                return self._slowest(number[0] if number else str(_SLOW_SHOWN))
            case ["SLOWLOG", "LEN"]:
                return len(self._slowest("-1"))
            case ["SLOWLOG", "RESET"]:
                self._instance.workers("slow_log", clear=True)
                return "OK"
            case ["START", "HUB"]:
                self._instance.start("hub")
                return "OK"
            case ["SAVE"]:
                self._instance.keeper("save", {"wait": True}, timeout=ADMINISTRATION_SAVE_S)
                return "OK"
            case ["BGSAVE"] | ["BGSAVE", "SCHEDULE"] | ["BGREWRITEAOF"]:
                self._instance.keeper("save", {"wait": False})
                return "OK"
            case ["LASTSAVE"]:
                last = self._instance.keeper_status().get("last_snapshot")
                return last["ended_ms"] // 1000 if last else self._started_s
        raise CommandFailed("ERR", f"unknown command, or wrong number of arguments: {' '.join(words[:2])}")

    # --- options ------------------------------------------------------------------------------------
    def _letters(self) -> str:
        try:
            letters: str = self._instance.hub("notify")["letters"]
        except ShmcacheError:
            # Without a hub nobody is told anything.
            return ""
        return letters

    def _shown_by_keeper(self) -> dict[str, str]:
        return live_options.shown_by_keeper(self._instance.keeper_status(), self._sync)

    def _config_get(self, patterns: list[str]) -> dict[str, str]:
        shown = live_options.shown_by_workers(self._instance.workers("configure")) | self._shown_by_keeper()
        shown[live_options.NOTIFY] = live_options.shown_by_hub(self._letters())
        matches = [compile_glob(pattern.lower().encode()).fullmatch for pattern in patterns]
        return {name: value for name, value in shown.items() if any(match(name.encode()) for match in matches)}

    def _config_set(self, words: list[str], is_local: bool) -> str:
        wanted: dict[str, Any] = {}
        for name, text in zip(map(str.lower, words[::2]), words[1::2], strict=True):
            if name not in live_options.CHECKS:
                raise CommandFailed("ERR", f"'{name}' cannot be changed at run time, or only through the Redis port")
            if name in wanted:
                raise _failed(name, "duplicate parameter")
            try:
                wanted[name] = live_options.CHECKS[name](text)
            except ConfigError as error:
                raise _failed(name, str(error)) from None
        letters = wanted.pop(live_options.NOTIFY, None)
        if letters is not None and not is_local:
            raise _failed(live_options.NOTIFY, "only local clients can set it")
        if of_workers := {name: value for name, value in wanted.items() if name in live_options.OF_WORKERS}:
            per_shard = live_options.for_workers(of_workers, len(self._instance.workers("configure")), self._start_bytes)
            try:
                self._instance.workers("configure", per_shard)
            except ProtocolError as error:
                raise _failed("maxmemory", str(error)) from None
        if of_keeper := {name: value for name, value in wanted.items() if name in live_options.OF_KEEPER}:
            before = self._shown_by_keeper()
            self._sync = (before | of_keeper)[live_options.SYNC]
            for settings, call, arguments in live_options.for_keeper(before, of_keeper):
                self._instance.keeper(call, arguments, **settings)
        if letters is not None:
            letters = live_options.for_hub(self._letters(), letters)
            self._instance.start("hub", notify=letters)
            self._instance.hub("notify", letters=letters)
        return "OK"

    # --- slow commands ------------------------------------------------------------------------------
    def _slowest(self, most: str) -> list[list[Any]]:
        """[Number, unix seconds, microseconds, words], the newest first."""
        count = integer(most)
        if count is None or count < -1:
            raise CommandFailed("ERR", "count should be greater than or equal to -1")
        kept = self._instance.workers("configure")[0]["slow_entries"]
        entries = [entry for shard in self._instance.workers("slow_log", clear=False) for entry in shard]
        entries.sort(key=lambda entry: -entry[0])
        return [[at_us, at_us // 1_000_000, took_us, words] for at_us, took_us, _, _, words in entries[: kept if count < 0 else min(count, kept)]]


def _failed(name: str, reason: str) -> CommandFailed:
    return CommandFailed("ERR", f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")


class Administration:
    """Runs them in threads, and hands the results to the worker's own."""

    def __init__(self, settings: WorkerSettings, watch: Callable[[int, Callable[[], None]], None], log: Any) -> None:
        """`watch`: has the worker's loop call something when a descriptor becomes readable."""
        self._commands, self._watch, self._log = Commands(settings), watch, log
        self._done: deque[tuple[Reply, Any]] = deque()
        self._bell = -1
        self._running = 0

    def begin(self, words: list[str], is_local: bool, reply: Reply) -> None:
        """`reply` gets the result, a ResponseError or Unavailable, in the worker's thread. Raises LimitExceeded."""
        if self._running >= ADMINISTRATION_CALLS_MAX:
            raise LimitExceeded(f"{ADMINISTRATION_CALLS_MAX} administrative commands are already in progress")
        if self._bell < 0:
            self._bell = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            self._watch(self._bell, self._hear)
        self._running += 1
        threading.Thread(target=self._run, args=(words, is_local, reply), name="administration", daemon=True).start()

    def _run(self, words: list[str], is_local: bool, reply: Reply) -> None:
        result: Any
        try:
            result = self._commands.carry_out(words, is_local)
        except (ResponseError, Unavailable) as error:
            result = error
        except ShmcacheError as error:
            result = CommandFailed("ERR", str(error))
        except Exception as error:
            self._log.exception("an administrative command failed", words=words[:2])
            result = ResponseError("ERR", f"internal: {error!r}")
        self._done.append((reply, result))
        os.eventfd_write(self._bell, 1)

    def _hear(self) -> None:
        os.eventfd_read(self._bell)
        while self._done:
            reply, result = self._done.popleft()
            self._running -= 1
            reply(result)
