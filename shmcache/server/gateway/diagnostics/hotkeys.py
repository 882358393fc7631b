"""HOTKEYS: a tracking session over the sampled accesses that `shmcache stats hot` also reads."""

import asyncio
import contextlib
import time
from typing import Any, Final

from ....errors import CommandFailed, ShmcacheError
from ....limits import HOT_WINDOW_S_MAX, HOTKEYS_COUNT_MAX, SAMPLES_POLL_S
from ....observation.hot_keys import HotKeys
from .. import asking
from ..arguments import integer, syntax, word
from ..rows import answers

_SLOTS: Final = [[0, 16383]]


async def _cpu_ms(gateway: Any) -> tuple[int, int]:
    """The user and system time of all workers."""
    workers = [shard["worker"] for shard in await asking.call_workers(gateway, "stats")]
    return sum(one["cpu_user_ms"] for one in workers), sum(one["cpu_system_ms"] for one in workers)


class _Session:
    """A gateway process has at most one."""

    def __init__(self, gateway: Any, count: int, seconds: int, cpu_ms: tuple[int, int]) -> None:
        self._gateway, self._count, self._cpu_ms = gateway, count, cpu_ms
        self._keys = HotKeys(gateway.instance, HOT_WINDOW_S_MAX)
        self._keys.poll()
        self._began_ms, self._began = time.time_ns() // 1_000_000, time.monotonic()
        self._final: dict[bytes, Any] | None = None
        self.is_active = True
        self._task = asyncio.create_task(self._track(self._began + seconds))

    async def _track(self, until: float) -> None:
        while self.is_active and time.monotonic() < until:
            await asyncio.sleep(SAMPLES_POLL_S)
            self._keys.poll()
        self.is_active = False
        # If a worker does not answer now, the next GET asks again.
        with contextlib.suppress(ShmcacheError):
            await self.report()

    async def stop(self) -> None:
        self.is_active = False
        await asyncio.shield(self._task)

    async def report(self) -> dict[bytes, Any]:
        if self._final is not None:
            return self._final
        now_ms = await _cpu_ms(self._gateway)
        # A restarted worker counts from zero.
        user_ms, system_ms = (max(0, now - then) for now, then in zip(now_ms, self._cpu_ms, strict=True))
        seconds, total_us = time.monotonic() - self._began, (user_ms + system_ms) * 1000
        top = self._keys.top(self._count)
        report = {
            b"tracking-active": int(self.is_active),
            b"sample-ratio": 1,
            b"selected-slots": _SLOTS,
            b"all-commands-all-slots-us": total_us,
            b"collection-start-time-unix-ms": self._began_ms,
            b"collection-duration-ms": int(seconds * 1000),
            b"total-cpu-time-user-ms": user_ms,
            b"total-cpu-time-sys-ms": system_ms,
            b"by-cpu-time-us": [part for key in top for part in (key["name"], int(key["share"] * total_us))],
        }
        if not self.is_active and self._final is None:
            self._final = report
            self._keys.close()
        return self._final or report


_session: _Session | None = None


def _start_options(args: list[bytes]) -> tuple[int, int]:
    """COUNT and DURATION of HOTKEYS START. Raises CommandFailed."""
    if word(args[2]) != "METRICS":
        raise CommandFailed("ERR", "METRICS parameter is required")
    end = 4 + max(0, integer(args[3]))
    if {*map(word, args[4:end])} != {"CPU"}:
        raise CommandFailed("ERR", "the only metric is CPU: samples do not record network bytes")
    if end > len(args) or (len(args) - end) % 2:
        raise syntax()
    options = dict(zip(map(word, args[end::2]), args[end + 1 :: 2], strict=True))
    if options.keys() - {"COUNT", "DURATION", "SAMPLE"}:
        raise syntax()
    count, seconds = integer(options.get("COUNT", b"10")), integer(options.get("DURATION", b"0"))
    if not 1 <= count <= HOTKEYS_COUNT_MAX:
        raise CommandFailed("ERR", f"COUNT must be between 1 and {HOTKEYS_COUNT_MAX}")
    if not 0 <= seconds <= HOT_WINDOW_S_MAX:
        raise CommandFailed("ERR", f"DURATION must be between 0 and {HOT_WINDOW_S_MAX}")
    if integer(options.get("SAMPLE", b"1")) < 1:
        raise CommandFailed("ERR", "SAMPLE ratio must be positive")
    return count, seconds or HOT_WINDOW_S_MAX


@answers("HOTKEYS GET", "HOTKEYS RESET", "HOTKEYS START", "HOTKEYS STOP")
async def hotkeys(client: Any, args: list[bytes]) -> Any:
    global _session
    match word(args[1]):
        case "START":
            options = _start_options(args)
            cpu_ms = await _cpu_ms(client.gateway)
            if _session is not None and _session.is_active:
                raise CommandFailed("ERR", "hotkey tracking session already in progress")
            _session = _Session(client.gateway, *options, cpu_ms)
        case "STOP":
            if _session is None or not _session.is_active:
                return None
            await _session.stop()
        case "RESET":
            if _session is not None and _session.is_active:
                raise CommandFailed("ERR", "hotkey tracking session in progress, stop tracking first")
            _session = None
        case _:
            return None if _session is None else [await _session.report()]
    return "OK"
