"""The keeper process: its sockets and its loop. The work is in executor.py.

admin   ROUTER at ipc://   operators on this host: save, status
bell    rung by workers after a write while the keeper sleeps
"""

import contextlib
import time
from functools import partial
from typing import Any, Final

import zmq

from ... import _engine
from ...errors import ProtocolError, ResponseError, ShmcacheError
from ...protocol.connections.doorbell import Doorbell, Ringer
from ...protocol.shm.persistence import Row
from ...protocol.wire import codec, control, frames
from ..common import exit_codes
from ..common.malloc import keep_memory
from ..common.network.poller import Selector
from ..common.network.sockets import limit_router, listen, send_now
from ..common.paths import bell_path, remove_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import KeeperSettings
from .executor import KeeperExecutor
from .host import Host
from .tailing import NAME

_KEPT_BYTES: Final = 8 << 20
_MAPPED_BYTES: Final = 4 << 20
"""For blocks of a megabyte, in each thread."""


class KeeperProcess:
    def __init__(self, settings: KeeperSettings, log: Any) -> None:
        self._settings, self._executor = settings, KeeperExecutor(settings, log, Host())
        self._context = zmq.Context(io_threads=1)
        self._admin = self._context.socket(zmq.ROUTER)
        limit_router(self._admin, settings.message_bytes)
        self._selector, self._ringer = Selector(), Ringer()
        self._bell = Doorbell(bell_path(settings.folder, settings.instance, NAME), settings.gid)

    def start(self, stop: StopFlag) -> bool:
        """False if a stop was requested before the workers served. Raises DamagedFile, OSError."""
        listen(self._admin, self._settings.endpoint, self._settings.gid)
        directory, folder, name = self._executor.directory, self._settings.folder, self._settings.instance
        # No deadline: a restore from disk can take an hour, and the supervisor ends a start that fails.
        # Served once is enough: at a stop the workers are exiting, and their writes are still to be read.
        while not all(served := [record.generation for record in directory.snapshot().shards]):
            if stop.set:
                return False
            time.sleep(0.01)
        self._worker_bells = [str(bell_path(folder, name, f"w{shard}")) for shard in range(len(served))]
        self._rung_at = [-1] * len(served)
        self._executor.start(self._ring_workers)
        self._executor.storage.region.note_turn()
        self._selector.add(self._admin, self._on_call)
        self._selector.add_bell(self._bell.fileno(), self._bell.silence)
        return True

    def run(self, stop: StopFlag) -> int:
        """Keep until `stop` is set, then write what the disk still lacks. Returns the exit code."""
        self._selector.wake_on_signals()
        while not stop.set:
            self._executor.storage.region.note_turn()
            self._selector.run(self._executor.sleep_ms(has_read=self._executor.turn()))
        return self._executor.stop(self._selector.run)

    def _ring_workers(self) -> None:
        """Only those whose own log has advanced on disk, or that wait for other logs."""
        region = self._executor.storage.region
        for shard, path in enumerate(self._worker_bells):
            durable = region.row(shard, Row.DURABLE)
            if durable != self._rung_at[shard] or region.row(shard, Row.WAITING):
                self._rung_at[shard] = durable
                self._ringer.ring(path)

    def _on_call(self, message: list[bytes]) -> None:
        if len(message) < 3:
            return
        try:
            header = frames.unpack_header(message[-2])
            name, arguments = codec.decode_control(message[-1])
        except ProtocolError as error:
            return self._reply(message[:-2], 0, ResponseError("PROTOCOL", str(error)))
        self._executor.call(name, arguments, partial(self._reply, message[:-2], header.request_id))

    def _reply(self, route: list[bytes], request_id: int, result: Any) -> None:
        with contextlib.suppress(zmq.ZMQError):
            send_now(self._admin, [*route, *control.reply(result, request_id)])
            self._selector.used(self._admin)

    def close(self) -> None:
        """Stop listening."""
        self._executor.close()
        self._selector.close()
        self._bell.close()
        self._ringer.close()
        self._context.destroy(linger=200)
        remove_socket(self._settings.endpoint)


@process_main("keeper", KeeperSettings)
def main(settings: KeeperSettings, stop: StopFlag, log: Any) -> int:
    """Keep until SIGTERM; returns the exit code."""
    keep_memory(_KEPT_BYTES, _MAPPED_BYTES)
    try:
        keeper = KeeperProcess(settings, log)
        if not keeper.start(stop):
            return exit_codes.STOPPED
    except (ShmcacheError, _engine.EngineError, OSError) as error:
        return start_failed(settings, f"keeper: {error}")
    report(settings, ready=True)
    log.debug("keeper ready")
    code = keeper.run(stop)
    keeper.close()
    return code
