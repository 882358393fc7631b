"""Applications on every node of a set during a round of faults, and what must hold afterwards."""

import contextlib
import itertools
import json
import threading
from collections import Counter

import shmcache
from shmcache.errors import ShmcacheError
from tests.support import history
from tests.support.history_checks import assert_correct

ACCOUNTS = 6
PAUSE_S = 0.02


class Workload:
    """One thread per node, through `shm://`. A call that fails counts as one of unknown outcome."""

    def __init__(self, nodes, folder, number):
        self._nodes, self._folder, self._prefix = nodes, folder, f"r{number}."
        self._accounts = [f"{self._prefix}account:{n}" for n in range(ACCOUNTS)]
        self._done, self._threads = threading.Event(), []
        self.counts, self._faults, self._unreplicated, self._transfers = Counter(), [], [], []

    def __enter__(self):
        self._threads = [threading.Thread(target=self._work, args=item) for item in self._nodes.items()]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._done.set()
        for thread in self._threads:
            thread.join()

    def _work(self, name, node):
        recorder = history.Recorder(self._folder / f"{self._prefix}{name}", name)
        steps = (self._write, self._count, self._transfer, self._write_unreplicated, self._read_accounts)
        with contextlib.closing(recorder), shmcache.Client(node.url, timeout=6) as client:
            acked = client.with_options(ack=1, ack_timeout=3)
            for number, step in enumerate(itertools.cycle(steps), 1):
                if self._done.wait(PAUSE_S):
                    return
                try:
                    step(client if step == self._write_unreplicated else acked, recorder, name, number)
                    self.counts["calls"] += 1
                except ShmcacheError as error:
                    self.counts[type(error).__name__] += 1
                except Exception as error:
                    return self._faults.append(error)

    def _write(self, client, recorder, name, number):
        key = f"{self._prefix}{name}"
        with recorder.operation("write", key, session=name, value=number, ack=1) as call:
            client.set(key, history.versioned(key, number, 200))
            call.ok()

    def _count(self, client, recorder, name, number):
        with recorder.operation("incr", f"{self._prefix}counter", session=name, ack=1) as call:
            call.ok(client.incr(f"{self._prefix}counter"))

    def _transfer(self, client, recorder, name, number):
        """A cross-shard transaction."""
        transaction = client.pipeline(transaction=True)
        for key in self._accounts:
            transaction.incr(key)
        results = transaction.execute()
        assert len(set(results)) == 1, f"a transaction met part of another: {results}"
        self._transfers.append(results[0])

    def _read_accounts(self, client, recorder, name, number):
        """A script runs at the primary."""
        values = client.eval("return redis.call('MGET', unpack(KEYS))", ACCOUNTS, *self._accounts)
        assert len(set(values)) == 1, f"a script saw part of a transaction: {values}"

    def _write_unreplicated(self, client, recorder, name, number):
        key = f"{self._prefix}async:{name}:{number}"
        client.set(key, 1)
        self._unreplicated.append(key)

    def check(self, primary, *, has_lost_memory):
        """After the set has healed."""
        if self._faults:
            raise self._faults[0]
        keys, counter = [f"{self._prefix}{name}" for name in self._nodes], f"{self._prefix}counter"
        with shmcache.connect(primary.url, timeout=30) as client:
            final = {key: history.version_of(key, client.get(key)) for key in keys}
            final[counter] = int(client.get(counter) or 0)
            accounts = {int(value or 0) for value in client.mget(self._accounts)}
            lost = {key for key in self._unreplicated if not client.exists(key)}
        assert_correct(history.load(self._folder.glob(f"{self._prefix}*")), final)
        assert len(accounts) == 1, f"a transaction is applied in part: {accounts}"
        assert len(set(self._transfers)) == len(self._transfers), "two transactions had the same result"
        assert accounts.pop() >= max(self._transfers, default=0), "an acknowledged transaction is lost"
        unsaved = lost - self._saved()
        assert has_lost_memory or not unsaved, f"lost writes were not saved: {sorted(unsaved)}"
        self.counts.update({"asynchronous writes lost": len(lost), "of them saved": len(lost - unsaved)})

    def _saved(self):
        files = (
            path for node in self._nodes.values() for path in node.folder.glob("shmcache/*/lost-writes/*")
        )
        return {json.loads(line)["key"] for path in files for line in path.read_text().splitlines()}
