"""A node that is elected during a sync goes back to its last complete state (docs/internals/cluster.md).

the sync has changed nothing    clear its marks
the node has files              save the memory -> mark -> apply the files -> sweep
otherwise, or after an error    mark -> sweep, which leaves it empty
"""

from collections.abc import Generator, Iterator
from functools import partial
from typing import Protocol, TypeVar

from shmcache._engine import EngineError
from shmcache.errors import ShmcacheError

from ..context import Context
from ..effects import Future
from ..node import Node
from ..receiving.applying import Applier, Steps, WorkerCall
from ..receiving.jobs import ApplyFailed, Batch
from ..receiving.walks import Walk
from ..shipping import OwnLogs

T = TypeVar("T")
_ERRORS = ShmcacheError, EngineError, OSError


class Files(Protocol):
    """The last complete state on a node's disk. Its methods block, and raise `_ERRORS`."""

    @property
    def stamp(self) -> int: ...
    def save_memory(self, logs: OwnLogs, history: int) -> str: ...
    def records(self, logs: OwnLogs, shard: int) -> Iterator[bytes]: ...


class HasFiles(Protocol):
    def files(self) -> Files | None: ...


def _caught(work: "partial[T]") -> T | Exception:
    try:
        return work()
    except _ERRORS as error:
        return error


def _next_steps(applier: Applier, records: Iterator[bytes]) -> Steps | None:
    return None if (found := next(records, None)) is None else applier.cut(found)


def _result(context: Context, work: "partial[T]") -> Generator[None, None, T | Exception | None]:
    future = context.run(partial(_caught, work))
    while not future.is_done:
        yield
    return future.result


class Reload:
    def __init__(self, node: Node, disk: HasFiles) -> None:
        self._node, self._context, self._disk = node, node.context, disk
        self._survey: Future[Files | Exception | None] | None = None
        self._steps: Iterator[None] | None = None

    def cancel(self) -> None:
        self._survey = self._steps = None

    def _is_unchanged(self) -> bool:
        return self._node.applier.idle and self._node.state.before_sync == self._node.version()

    def rank(self, stamp: int) -> int:
        """What the data are worth in an election, if the memory's `RelayReport.stamp` is this."""
        if self._is_unchanged():
            return stamp
        survey = self._survey = self._survey or self._context.run(partial(_caught, partial(self._disk.files)))
        if not survey.is_done:
            return -1
        if isinstance(survey.result, Exception):
            # The keeper may not have closed its last segment yet.
            self._survey = None
        return 0 if survey.result is None or isinstance(survey.result, Exception) else 1 + survey.result.stamp

    def forget_rank(self) -> None:
        self._survey = None

    def advance(self) -> bool:
        """Returns whether the data are complete."""
        self._steps = self._steps or self._run()
        if is_done := next(self._steps, True) is not None:
            self.cancel()
        return is_done

    def _walk(self, *calls: WorkerCall) -> Iterator[None]:
        walk = Walk(self._node.applier, [*calls], None)
        while not walk.advance():
            yield

    def _run(self) -> Iterator[None]:
        node, log = self._node, self._context.log
        if self._is_unchanged():
            log.info("promoted during a full sync that had changed nothing: the data are kept")
            yield from self._walk("unmark")
            return
        node.state.before_sync = None
        in_cluster = node.settings.in_cluster
        files = (yield from _result(self._context, partial(self._disk.files))) if in_cluster else None
        if files is not None and not isinstance(files, Exception):
            saved = yield from _result(
                self._context, partial(files.save_memory, node.logs, node.state.history)
            )
            fields = {"error": str(saved)} if isinstance(saved, Exception) else {"memory_saved_to": saved}
            log.warning("promoted during a full sync: loading the last complete state from disk", **fields)
            yield from self._walk("mark")
            if (files := (yield from self._apply(files))) is None:
                yield from self._walk("sweep")
                return
        reason = {"reason": str(files)} if files else {}
        log.warning("promoted during a full sync: the incomplete data are deleted", **reason)
        yield from self._walk("mark", "sweep")

    def _apply(self, files: Files) -> Generator[None, None, Exception | None]:
        """Each shard reads its next block while its worker applies one."""
        applier, logs = self._node.applier, self._node.logs
        sources = [files.records(logs, shard) for shard in range(applier.shards)]
        reads = [partial(_caught, partial(_next_steps, applier, source)) for source in sources]
        running: dict[int, tuple[Future[Steps | Exception | None], Batch]] = {
            shard: (self._context.run(read), Batch()) for shard, read in enumerate(reads)
        }
        while running:
            yield
            for shard, (read, batch) in [*running.items()]:
                error: Exception | ApplyFailed | None = batch.error
                if error or isinstance(read.result, Exception):
                    return error or (read.result if isinstance(read.result, Exception) else None)
                if read.is_done and batch.is_done and read.result is None:
                    del running[shard]
                elif read.result is not None and batch.is_done:
                    running[shard] = (
                        self._context.run(reads[shard]),
                        applier.steps(read.result, is_sync=False),
                    )
        return None
