"""The writes under test, and the oracle that counts their executions in the write log."""

import collections
import threading
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

from shmcache import _engine
from shmcache.errors import OutcomeUnknown, ShmcacheError
from shmcache.protocol.shm.names import region_name
from shmcache.protocol.shm.regions import opened
from tests.client.faults.proxy import REQUEST_BYTES_MIN

MOVE_TEN = "return {redis.call('DECRBY', KEYS[1], 10), redis.call('INCRBY', KEYS[2], 10)}"


class WriteLog:
    """The stamps of each key's records in all shards. A replica's copy of a record counts only once."""

    def __init__(self, *instances):
        self._stamps = collections.defaultdict(set)
        self._lock = threading.Lock()
        self._tailers = []
        for instance in instances:
            for shard in range(instance.options["workers"]):
                with opened(region_name(instance.name, shard, "log"), writable=True) as fd:
                    self._tailers.append(_engine.LogTailer(fd, "faults", 0))

    def count(self, key, after_stamp=0):
        with self._lock:
            for tailer in self._tailers:
                while records := tailer.poll():
                    for record in _engine.decode_records(records):
                        self._stamps[record.key].add(record.stamp)
            return sum(stamp > after_stamp for stamp in self._stamps[key.encode()])

    def close(self):
        for tailer in self._tailers:
            tailer.close()


class Form(NamedTuple):
    send: Callable
    result: Any
    keys: int = 1
    """One execution writes one record for each of its keys."""
    setup: tuple = ()
    """A command for the first key, without that key."""
    is_repeated: bool = False
    """By default, after a crash."""


def _pipeline(client, write):
    return client.pipeline(transaction=False).incr(write.a).incrby(write.b, 2).execute()


def _transfer(client, write):
    return client.pipeline(transaction=True).decrby(write.a, 10).incrby(write.b, 10).execute()


def _checked_transfer(client, write):
    checked = client.pipeline(transaction=True).execute_command("CHECKSTAMP", write.a, write.stamp)
    return checked.set(write.a, 90).set(write.b, 10).execute()


def _move_set(client, write):
    return client.pipeline(transaction=True).zdiffstore(write.b, [write.a]).delete(write.a).execute()


_BALANCE, _JOB = ("SET", 100), ("ZADD", 1, "job")
FORMS = {
    "INCR": Form(lambda client, write: client.incr(write.a), 1),
    "SET": Form(lambda client, write: client.set(write.a, 1), True, is_repeated=True),
    "SET NX": Form(lambda client, write: client.set(write.a, 1, nx=True), True),
    "DEL": Form(lambda client, write: client.delete(write.a), 1, setup=_BALANCE, is_repeated=True),
    "HSET": Form(lambda client, write: client.hset(write.a, "field", 1), 1, is_repeated=True),
    "ZREM": Form(lambda client, write: client.zrem(write.a, "job"), 1, setup=_JOB, is_repeated=True),
    "pipeline": Form(_pipeline, [1, 2], 2),
    "transfer": Form(_transfer, [90, 10], 2, _BALANCE),
    "CHECKSTAMP": Form(_checked_transfer, [True, True, True], 2, _BALANCE),
    "ZDIFFSTORE": Form(_move_set, [1, 1], 2, _JOB),
    "script": Form(lambda client, write: client.eval(MOVE_TEN, 2, write.a, write.b), [90, 10], 2, _BALANCE),
}


class Write:
    """One call, with keys of its own. `a` and `b` are in different shards."""

    def __init__(self, name, admin, log):
        self.name, self.form, self._log = name, FORMS[name], log
        self.a, self.b = (f"{{{tag}}}{uuid.uuid4().hex}".ljust(REQUEST_BYTES_MIN, ".") for tag in "ab")
        self.stamp = 0
        self.result = None
        if self.form.setup:
            admin.execute_command(self.form.setup[0], self.a, *self.form.setup[1:])
            self.stamp = admin.key_stamp(self.a)

    def __repr__(self):
        return f"{self.name} ran {self.executions()} times and returned {self.result!r:.200}"

    def run(self, caller):
        try:
            self.result = caller.call(lambda client: self.form.send(client, self))
        except ShmcacheError as error:
            self.result = error

    def executions(self):
        """A count for each key."""
        return [self._log.count(self.a, self.stamp), self._log.count(self.b)][: self.form.keys]

    def ran_once(self):
        return self.result == self.form.result and set(self.executions()) == {1}

    def survived_crash(self, retry_writes, unknown=OutcomeUnknown):
        """Whether its outcome is one that a crash permits."""
        if retry_writes and self.form.is_repeated:
            return self.result in (0, 1) and min(self.executions()) >= 1
        return max(self.executions()) <= 1 if isinstance(self.result, unknown) else self.ran_once()
