"""Clients that move elements between keys of several shards: whatever is killed meanwhile, none of them is ever missing or there twice."""

import contextlib
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import shmcache
from shmcache.errors import ShmcacheError

LISTS = [f"list{n}" for n in range(8)]
SETS = [f"set{n}" for n in range(8)]
ELEMENTS = 40
_MOVERS = 3
_GROUP = 6
"""Keys of one MSET."""
_RETRY_S = 0.02


class Mover(threading.Thread):
    """One client: LMOVE between lists that all share, MULTI and MSET with keys that are its own."""

    def __init__(self, number: int, url: str, options: dict[str, Any]) -> None:
        super().__init__(name=f"mover {number}", daemon=True)
        self.group = [f"group{number}.{n}" for n in range(_GROUP)]
        self.member = f"member{number}"
        self.turn = threading.Lock()
        """Held while it does something."""
        self.acknowledged = self.version = self.moves = 0
        self.error: BaseException | None = None
        self._url, self._options = url, options
        self._chance = random.Random(number)
        self._stopped = threading.Event()

    def run(self) -> None:
        client: shmcache.Client | None = None
        try:
            while not self._stopped.is_set():
                # The lock is no fair one.
                time.sleep(0.0005)
                try:
                    with self.turn:
                        if client is None:
                            client = shmcache.connect(self._url, timeout=3, **self._options)
                        self._step(client)
                        self.moves += 1
                except ShmcacheError:
                    if client is not None:
                        client.close()
                        client = None
                    time.sleep(_RETRY_S)
        except BaseException as error:
            self.error = error
        finally:
            if client is not None:
                client.close()

    def stop(self) -> None:
        self._stopped.set()
        self.join()

    def _step(self, client: shmcache.Client) -> None:
        match self._chance.randrange(3):
            case 0:
                client.lmove(*self._chance.sample(LISTS, 2))
            case 1:
                with client.pipeline(transaction=True) as pipeline:
                    for name in SETS:
                        pipeline.srem(name, self.member)
                    pipeline.sadd(self._chance.choice(SETS), self.member)
                    pipeline.execute()
            case 2:
                self.version += 1
                client.mset(dict.fromkeys(self.group, self.version))
                self.acknowledged = self.version


class Movers:
    """Several of them. A context manager: none outlives the block."""

    def __init__(self, url: str, **options: Any) -> None:
        """`options` of the clients."""
        self.movers = [Mover(number, url, options) for number in range(_MOVERS)]
        with shmcache.connect(url, timeout=60) as client:
            client.rpush(LISTS[0], *range(ELEMENTS))
            for mover in self.movers:
                client.sadd(SETS[0], mover.member)
                client.mset(dict.fromkeys(mover.group, 0))

    def __enter__(self) -> "Movers":
        for mover in self.movers:
            mover.start()
        return self

    def __exit__(self, *_: object) -> None:
        for mover in self.movers:
            mover.stop()

    @property
    def moves(self) -> int:
        return sum(mover.moves for mover in self.movers)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """None of them does anything meanwhile."""
        with contextlib.ExitStack() as stack:
            for mover in self.movers:
                stack.enter_context(mover.turn)
            yield

    def check(self, client: shmcache.Client, *, has_acknowledged: bool = True) -> None:
        """While they pause: nothing is there in part, and if it must be so, what was answered is there. AssertionError otherwise."""
        found = Counter(int(element) for name in LISTS for element in client.lrange(name, 0, -1))
        assert found == Counter(range(ELEMENTS)), f"moved in part: {found - Counter(range(ELEMENTS))} too many, {Counter(range(ELEMENTS)) - found} missing"
        for mover in self.movers:
            assert mover.error is None, f"{mover.name}: {mover.error!r}"
            homes = [name for name in SETS if client.sismember(name, mover.member)]
            assert len(homes) == 1, f"{mover.member} is in {homes}"
            versions = {int(value) for value in client.mget(mover.group)}
            assert len(versions) == 1, f"half an MSET: {versions}"
            assert not has_acknowledged or versions.pop() >= mover.acknowledged, f"{mover.name}: an acknowledged MSET is lost"
