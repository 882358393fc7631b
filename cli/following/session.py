"""`--follow`, `--cutover` and `--abort`: takes the target's lock, also from another import, and runs."""

import contextlib
import time
from collections.abc import Iterator

from shmcache.errors import ConfigError, NotAuthorized, ShmcacheError, Unavailable
from shmcache.limits import FOLLOW_DEAD_S, FOLLOW_POLL_S

from ..moving.loading import ImportFailed
from ..moving.redis_node import Address, Node
from .console import Console, Interrupted
from .cutover import Cutover
from .fence import Fence, Settings, return_commands
from .follower import Follower, HandedOver
from .source import RESHARDING, Source, Status
from .target import Lock, LockLost, State, Target


def _identity(address: Address, sentinel: str) -> str:
    if address.database is not None:
        raise ConfigError(
            "--follow and --cutover copy all databases, because the cutover stops all writes of the source: "
            f"remove the database {address.database} from the address"
        )
    return address.shown + (f" --sentinel {sentinel}" if sentinel else "")


def _check_source(state: State, name: str) -> None:
    if state.source not in ("", name):
        raise ImportFailed(
            f"the target belongs to an import from {state.source}: name that source, or --abort it"
        )


def _say_commands(console: Console, text: str, settings: Settings) -> None:
    for line in (text, *(f"  {command}" for command in return_commands(settings))):
        console.say(line)


def abort(address: Address, sentinel: str, url: str | None, timeout: float, console: Console) -> None:
    """Unlock the target, and end the pause of an unfinished cutover."""
    with contextlib.ExitStack() as stack:
        target = Target(url, timeout, stack)
        lock, lines = target.read_lock(), []
        if (settings := lock.state.settings) is not None:
            _check_source(lock.state, _identity(address, sentinel))
        elif not any(lock.tokens):
            raise ImportFailed(
                "the target is not locked: there is no import to abort. "
                "If it has rebooted during a cutover, CLIENT UNPAUSE ends the source's pause"
            )
        # This comes first, so that a waiting cutover stops renewing its pause.
        target.state = State(lock.state.source, settings=settings, is_aborted=True)
        target.unlock(lock.tokens)
        if settings is not None:
            target.state.settings = None
            try:
                source = stack.enter_context(contextlib.closing(Source(address, sentinel)))
                fence = stack.enter_context(contextlib.closing(Fence(source, console.say)))
                fence.settings, fence.histories = settings, lock.state.histories
                fence.restore()
            except ShmcacheError as error:
                _say_commands(
                    console, "the target is unlocked. If the source still runs, resume it:", settings
                )
                # The source may be gone for good, whereas a login can be corrected.
                if isinstance(error, Unavailable) and not isinstance(error, NotAuthorized):
                    target.publish()
                raise
            target.publish()
            lines.append("The source takes writes again. It lacks the writes that the target has taken.")
        keys = target.key_counts().total()
    lines.append(f"The target is unlocked. Its {keys:,} keys are no longer a copy of the source.")
    console.report("aborted", lines, keys=keys)


class Session:
    def __init__(
        self, name: str, source: Source, target: Target, console: Console, stack: contextlib.ExitStack
    ) -> None:
        self._name, self._target, self._console = name, target, console
        self._follower = stack.enter_context(contextlib.closing(Follower(source, target, console)))
        self._fence = stack.enter_context(contextlib.closing(Fence(source, console.say)))
        self._is_first = False
        self._cutover = Cutover(self._follower, target, self._fence, console)

    def run(self, *, cuts_over: bool) -> None:
        try:
            self._run(cuts_over)
        finally:
            if (settings := self._target.state.settings) is not None:
                text = (
                    "the source's writes STAY PAUSED. Finish with --cutover, or return to the source "
                    "with --abort. If the target is gone, return to the source with:"
                )
                _say_commands(self._console, text, settings)

    def _run(self, cuts_over: bool) -> None:
        lock = self._target.read_lock()
        if any(lock.tokens) or lock.state.settings is not None:
            _check_source(lock.state, self._name)
            self._fence.histories = lock.state.histories
        if lock.state.settings is not None and (lock.state.is_written or not all(lock.tokens)):
            if lock.state.is_aborted:
                raise ImportFailed("an --abort has not finished: repeat it")
            if not cuts_over:
                raise ImportFailed("a cutover has opened the target: finish it with --cutover, or --abort")
            self._continue_cutover(lock)
            return
        if cuts_over:
            self._fence.settings = lock.state.settings or {}
            self._fence.prepare()
        if all(lock.tokens):
            self._take_over(lock)
        else:
            self._begin(lock)
        with self._leaving_state():
            while not cuts_over:
                self._follower.step()
            self._cutover.open_target()
            self._cutover.conclude()

    def _begin(self, lock: Lock) -> None:
        target = self._target
        self._check_empty()
        target.state = State(self._name)
        try:
            target.lock(lock.tokens)
            self._check_empty()
        except ShmcacheError:
            with contextlib.suppress(ShmcacheError):
                target.unlock()
            raise
        self._is_first = True
        self._follower.start_over()

    def _check_empty(self) -> None:
        keys = self._target.key_counts().total()
        if keys or self._target.has_libraries():
            what = f"{keys:,} keys" if keys else "function libraries"
            raise ImportFailed(
                f"the target has {what}, which a copy would delete: empty it (FLUSHALL, FUNCTION FLUSH). "
                "If it has rebooted during a cutover, keep its data, and stop the source to finish"
            )

    def _take_over(self, lock: Lock) -> None:
        """Continue where another import has stopped, or ask it to stop."""
        follower, attached = self._follower, {}
        if not lock.state.has_ended:
            # Redis keeps only a short backlog, so these links begin before the other import stops.
            for stream in follower.streams:
                with contextlib.closing(Node(stream.locator.primary)) as node:
                    attached[stream.name] = status = Status.of(node)
                follower.attach(stream, status[:2])
            lock = self._await_stop(lock, {name: status[:2] for name, status in attached.items()})
        positions = lock.state.positions or {}
        self._target.state = State(self._name, settings=lock.state.settings)
        self._target.lock(lock.tokens)
        if lock.state.settings is not None:
            # A cutover was killed just before it opened the target.
            self._fence.settings = lock.state.settings
            self._fence.restore()
            self._target.state.settings = None
            self._target.publish()
        if positions.keys() != {stream.name for stream in follower.streams}:
            self._console.say(
                "the earlier import has left no offset to continue from: copying all keys again"
            )
            follower.start_over()
            return
        self._console.say("continuing the earlier import")
        for stream in follower.streams:
            follower.resume(stream, positions[stream.name], attached.get(stream.name))

    def _await_stop(self, lock: Lock, request: dict[str, tuple[str, int]]) -> Lock:
        beat, changed_at = lock.state.beat, time.monotonic()
        while not lock.state.has_ended and time.monotonic() - changed_at < FOLLOW_DEAD_S:
            if self._console.is_interrupted:
                self._target.request_stop(lock.tokens[0], {})
                raise Interrupted
            self._console.status("waiting", "for the running import to hand over")
            self._target.request_stop(lock.tokens[0], request)
            time.sleep(FOLLOW_POLL_S / 4)
            lock = self._target.read_lock()
            if not all(lock.tokens) or lock.state.is_written:
                raise ImportFailed("another command has unlocked the target meanwhile")
            if lock.state.beat != beat:
                beat, changed_at = lock.state.beat, time.monotonic()
        return lock

    def _continue_cutover(self, lock: Lock) -> None:
        target = self._target
        target.state, self._fence.settings = lock.state, lock.state.settings or {}
        target.state.is_written |= not all(lock.unwritten)
        positions = lock.state.positions or {}
        if positions.keys() != {stream.name for stream in self._follower.streams}:
            raise ImportFailed(RESHARDING)
        target.unlock(lock.tokens)
        for stream in self._follower.streams:
            self._follower.resume(stream, positions[stream.name])
        with self._leaving_state():
            self._cutover.conclude()

    @contextlib.contextmanager
    def _leaving_state(self) -> Iterator[None]:
        """Tell a successor where to continue. After an error, it has to make a new copy."""
        target = self._target
        try:
            yield
        except (Interrupted, HandedOver) as ended:
            if target.token:
                target.state.positions = target.state.positions or self._follower.positions()
                self._end()
            if isinstance(ended, Interrupted):
                self._console.say(
                    "stopped. The target stays locked: repeat the command to continue, or --abort"
                )
                raise
            self._console.report("handed_over", ["Another import has taken over."])
        except ShmcacheError as error:
            if target.token and not isinstance(error, LockLost):
                self._end()
                # An import that has written nothing leaves nothing behind.
                if self._is_first and not self._follower.copies:
                    with contextlib.suppress(ShmcacheError):
                        target.unlock()
                else:
                    self._console.say("the target stays locked: repeat the command, or --abort")
            raise

    def _end(self) -> None:
        target = self._target
        target.state.has_ended = True
        with contextlib.suppress(ShmcacheError):
            target.publish()


def follow(
    address: Address, sentinel: str, url: str | None, timeout: float, console: Console, *, cuts_over: bool
) -> None:
    """Raises ShmcacheError, KeyboardInterrupt."""
    name = _identity(address, sentinel)
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(Source(address, sentinel)))
        session = Session(name, source, Target(url, timeout, stack), console, stack)
        with console.catching_signals():
            session.run(cuts_over=cuts_over)
