"""Slows or holds the work that runs in slices, so that a small instance behaves like a large one.

A file has a word for each kind of work: the pause before a slice, in milliseconds. Running servers follow
its changes.
"""

import contextlib
import functools
import struct
import time
from pathlib import Path

from shmcache import _engine

KINDS = (*_engine.BACKGROUND_WORK, "aof", "snapshot", "manifest", "full sync", "upload")
HELD_MS = 1 << 40
_WORDS = struct.Struct(f"<{len(KINDS)}Q")


class SlowWork:
    """For the instances that have `environment`."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "slow-work"
        self.path.touch()
        self.set({})
        hooks = Path(__file__).with_name("slow_hooks")
        self.environment = {"PYTHONPATH": str(hooks), "SLOW_WORK": str(self.path)}

    def set(self, pauses_ms: dict[str, int]) -> None:
        assert pauses_ms.keys() <= set(KINDS)
        self.pauses_ms = pauses_ms
        with self.path.open("r+b") as file:
            file.write(_WORDS.pack(*(pauses_ms.get(kind, 0) for kind in KINDS)))

    def draw(self, pick) -> None:
        """The engine's work can be held, because no request may depend on it."""
        choices = {kind: (20, 200, HELD_MS) if kind in _engine.BACKGROUND_WORK else (5, 50) for kind in KINDS}
        self.set({kind: pick.choice(pauses) for kind, pauses in choices.items() if pick.random() < 0.4})

    @contextlib.contextmanager
    def slowed(self, kind: str, pause_ms: int = HELD_MS):
        before = self.pauses_ms
        self.set(before | {kind: pause_ms})
        try:
            yield
        finally:
            self.set(before)


def obey(path: str) -> None:
    """In a server."""
    from shmcache.persistence.appending import Appender
    from shmcache.persistence.archive import Archive
    from shmcache.persistence.walking import Walk
    from shmcache.replication.copying import Copy
    from shmcache.server.worker.loop import Service

    def pause(kind):
        """Yields False for as long as it lasts."""
        began = time.monotonic()
        while (time.monotonic() - began) * 1000 < _WORDS.unpack(Path(path).read_bytes())[KINDS.index(kind)]:
            yield False

    def sleep(kind):
        for _ in pause(kind):
            time.sleep(0.005)

    def precede(owner, name, action):
        method = getattr(owner, name)
        setattr(owner, name, lambda *arguments, **options: action() or method(*arguments, **options))

    def copy(walk, shard, steps=Walk.copy):
        # The keeper must be able to cancel a held snapshot, so it waits between steps.
        yield from pause("snapshot")
        for goes_on in steps(walk, shard):
            yield goes_on
            yield from pause("snapshot")

    Walk.copy = copy
    precede(Appender, "append", functools.partial(sleep, "aof"))
    precede(Walk, "publish", functools.partial(sleep, "manifest"))
    precede(Copy, "_frame", functools.partial(sleep, "full sync"))
    precede(Archive, "put_file", functools.partial(sleep, "upload"))
    # A forked worker has closed the descriptors that it inherited.
    precede(Service, "bind", functools.partial(_engine.slow_down, path))
