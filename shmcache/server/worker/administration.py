"""CONFIG, SLOWLOG, SAVE and related commands, which a worker executes for the clients of this package.

They call other processes, so each runs in a thread of its own while the worker continues to serve.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ...errors import CommandFailed, LimitExceeded, ResponseError, ShmcacheError, Unavailable
from ...limits import ADMINISTRATION_CALLS_MAX, ADMINISTRATION_S
from ...protocol.shm.directory import Directory, DirectorySnapshot
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common import administration, live_options
from ..common.paths import ipc_endpoint
from ..common.settings import WorkerSettings

Reply = Callable[[Any], None]


def _call(endpoint: str, call: str, arguments: dict[str, Any], timeout_s: float = ADMINISTRATION_S) -> Any:
    # Imported late, so that a worker starts without ZeroMQ.
    from ...protocol.wire import control

    return control.call(endpoint, call, arguments, timeout_s)


def _refuse_option(name: str, _text: str) -> None:
    raise CommandFailed(
        "ERR", f"'{name.lower()}' cannot be changed at run time, or only through the Redis port"
    )


class _Commands(administration.Administration):
    """Its coroutines block instead of suspending, so they need no event loop."""

    def __init__(self, settings: WorkerSettings) -> None:
        super().__init__(
            settings.instance, settings.memory["memory_bytes"] * settings.shards, ADMINISTRATION_S
        )
        self._folder = settings.folder
        self._keeper = ipc_endpoint(Path(self._folder), self._instance, "keeper")

    def _snapshot(self) -> DirectorySnapshot:
        return Directory.open(self._instance).snapshot()

    async def call_workers(
        self, call: str, per_shard: list[dict[str, Any]] | None, /, **same: Any
    ) -> list[Any]:
        shards = self._snapshot().shards
        if not all(record.endpoints for record in shards):
            raise Unavailable("not all workers are running; not executed")
        return [_call(one.endpoints[0], call, per_shard[one.shard] if per_shard else same) for one in shards]

    async def call_hub(self, call: str, **arguments: Any) -> Any:
        if not (endpoints := self._snapshot().hub_endpoints):
            raise CommandFailed("ERR", "pub/sub is turned off on this instance (--no-channels)")
        return _call(endpoints[0], call, arguments)

    async def call_keeper(self, call: str, timeout_s: float, **arguments: Any) -> Any:
        return _call(self._keeper, call, arguments, timeout_s)

    async def call_supervisor(self, call: str, **arguments: Any) -> dict[str, Any]:
        return ask_supervisor(self._folder, self._instance, call, **arguments)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def has_keeper(self) -> bool:
        return Path(self._keeper.removeprefix("ipc://")).exists()

    def execute(self, words: list[str], is_local: bool) -> Any:
        """The result. Raises ShmcacheError. `is_local`: the client is on this host."""
        try:
            self._execute(words, is_local).send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("a blocking coroutine was suspended")

    async def _execute(self, words: list[str], is_local: bool) -> Any:
        match words:
            case ["CONFIG", "GET", _, *_]:
                options = await self.options(await self.keeper_status())
                return administration.matching(options, [pattern.encode() for pattern in words[2:]])
            case ["CONFIG", "SET", _, _, *_] if len(words) % 2 == 0:
                wanted = administration.parse_options(words[2:], live_options.CHECKS, _refuse_option)
                if live_options.NOTIFY in wanted and not is_local:
                    raise administration.set_failed(live_options.NOTIFY, "only local clients can set it")
                await self.set_options(wanted)
            case ["SLOWLOG", "GET", *count] if len(count) < 2:
                return await self._slowlog(administration.slowlog_count(count))
            case ["SLOWLOG", "LEN"]:
                return len(await self._slowlog(-1))
            case ["SLOWLOG", "RESET"]:
                await self.slow_entries(clear=True)
            case ["START", "HUB"]:
                await self.start("hub")
            case ["SAVE"] | ["BGSAVE"] | ["BGSAVE", "SCHEDULE"] | ["BGREWRITEAOF"]:
                await self.save(wait=words == ["SAVE"])
            case ["LASTSAVE"]:
                return self.last_save_s(await self.keeper_status())
            case _:
                raise CommandFailed(
                    "ERR", f"unknown command, or wrong number of arguments: {' '.join(words[:2])}"
                )
        return "OK"

    async def _slowlog(self, count: int) -> list[list[Any]]:
        """Entries of the form [id, unix seconds, microseconds, words]."""
        length_max = (await self.call_workers("configure", None))[0]["slow_entries"]
        entries = administration.newest(await self.slow_entries(), count, length_max)
        return [[at_us, at_us // 1_000_000, took_us, words] for at_us, took_us, _, _, words in entries]


class Administration:
    """Runs the commands in threads, and hands the results to the worker's thread."""

    def __init__(
        self, settings: WorkerSettings, watch: Callable[[int, Callable[[], None]], None], log: Any
    ) -> None:
        """`watch`: has the worker's loop call something when a descriptor becomes readable."""
        self._commands, self._watch, self._log = _Commands(settings), watch, log
        self._done: deque[tuple[Reply, Any]] = deque()
        self._bell = -1
        self._running = 0

    def begin(self, words: list[str], is_local: bool, reply: Reply) -> None:
        """`reply` gets the result or the error, in the worker's thread. Raises LimitExceeded."""
        if self._running >= ADMINISTRATION_CALLS_MAX:
            raise LimitExceeded(f"{ADMINISTRATION_CALLS_MAX} administrative commands are already in progress")
        if self._bell < 0:
            self._bell = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            self._watch(self._bell, self._hear)
        self._running += 1
        threading.Thread(
            target=self._run, args=(words, is_local, reply), name="administration", daemon=True
        ).start()

    def _run(self, words: list[str], is_local: bool, reply: Reply) -> None:
        result: Any
        try:
            result = self._commands.execute(words, is_local)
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
