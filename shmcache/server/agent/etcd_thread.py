"""The agent's requests to etcd. They run in a thread, so that renewals never wait for them."""

import contextlib
import os
import queue
import threading
from dataclasses import dataclass

from ...cluster.etcd import Etcd
from ...cluster.mirror import Mirror
from ...cluster.registry import Registry
from ...errors import ProtocolError, ShmcacheError
from ...limits import ETCD_PROBE_S, ETCD_QUICK_FAILURES, ETCD_TIMEOUT_S, ETCD_TIMEOUT_S_MAX
from ...protocol.shm.cluster import boot_us

Values = dict[str, str]


@dataclass(frozen=True, slots=True)
class Result:
    asked_us: int
    outcome: Registry | ShmcacheError
    void: Values
    """The request's new values, if it has had no effect and never will."""
    refusal: str
    """Why etcd refuses this node's writes, as far as that is known."""


class EtcdThread:
    """One request at a time. `fileno` becomes readable when it has ended."""

    def __init__(self, etcd: Etcd) -> None:
        self._etcd, self._mirror = etcd, Mirror(etcd)
        self._probe_at_us = 0
        self._requests: queue.SimpleQueue[tuple[Values, Values, list[str], bool]] = queue.SimpleQueue()
        self._results: queue.SimpleQueue[Result] = queue.SimpleQueue()
        self._done = os.eventfd(0, os.EFD_NONBLOCK)
        self.busy_since_us = 0
        threading.Thread(target=self._run, name="etcd", daemon=True).start()

    def fileno(self) -> int:
        return self._done

    def start(self, old: Values, new: Values, own: list[str], *, probes: bool = False) -> None:
        """A compare-and-swap that also reads the keys (`Mirror`); without values, only that read.

        With `probes`, it then checks from time to time that etcd would accept a write.
        """
        self.busy_since_us = boot_us()
        self._requests.put((old, new, own, probes))

    def take(self) -> Result:
        os.eventfd_read(self._done)
        self.busy_since_us = 0
        return self._results.get_nowait()

    def _run(self) -> None:
        registry: Registry | None = None
        failures = 0
        while True:
            old, new, own, probes = self._requests.get()
            asked_us, void_writes = boot_us(), self._etcd.void_writes
            # Short timeouts find a new leader sooner. Long ones get an answer from an etcd that is slow.
            timeout_s = ETCD_TIMEOUT_S if failures < ETCD_QUICK_FAILURES else ETCD_TIMEOUT_S_MAX
            outcome: Registry | ShmcacheError
            try:
                values = self._mirror.request(old, new, own, timeout_s, asked_us)
                outcome = registry = Registry.parse(values, registry)
                failures *= boot_us() - asked_us > ETCD_TIMEOUT_S * 1e6
                if self._etcd.refusal or (probes and asked_us >= self._probe_at_us):
                    self._probe(timeout_s)
            except ShmcacheError as error:
                outcome, failures = error, failures + 1
            except (KeyError, IndexError, TypeError, ValueError) as error:
                outcome = ProtocolError(f"etcd sent an unexpected reply: {error!r}")
            void = new if self._etcd.void_writes > void_writes else {}
            self._results.put(Result(asked_us, outcome, void, self._etcd.refusal))
            os.eventfd_write(self._done, 1)

    def _probe(self, timeout_s: float) -> None:
        self._probe_at_us = boot_us() + int(ETCD_PROBE_S * 1e6)
        with contextlib.suppress(ShmcacheError):
            self._etcd.probe(timeout_s)
