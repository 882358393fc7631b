"""The exceptions of shmcache. Each class says when it is raised.

ShmcacheError
├── ConfigError
├── InstanceNotFound
│   └── StartFailed
├── LoadFailed
├── InstanceExists
├── LayoutMismatch
│   └── ReleaseMismatch
├── NoSpace
├── DamagedFile
├── WrongKey
├── ArchiveError
├── NotDurable
├── WatchError
├── LockError (also ValueError)
│   ├── LockNotOwnedError
│   │   └── LockLost
│   └── LockTimeout (also CacheTimeout)
├── ProtocolError
├── LimitExceeded
├── BadChannel (also ValueError)
├── DataError (also TypeError)
├── Unsupported (also AttributeError)
├── NotReplicated
├── NotEnoughReplicas
├── TooStale
├── Unavailable (also ConnectionError)
│   ├── OutcomeUnknown
│   └── NotAuthorized
├── CacheTimeout (also TimeoutError)
└── ResponseError
    ├── CommandFailed
    ├── WrongType
    ├── OutOfMemory
    ├── CrossSlot
    ├── Moved
    ├── WrongSet
    ├── Wider
    ├── NotReached
    ├── ReadOnly
    │   └── Unblocked
    ├── Loading
    ├── StalePlan
    ├── ScriptLacksReplicas (also NotEnoughReplicas)
    ├── ScriptNotDurable (also NotDurable)
    ├── ShardFull
    └── OverLimit (also LimitExceeded)
"""

import functools
import sys
from typing import Any, Final, Self

# Values of an error's field `reason`, for codes that have several meanings (docs/internals/protocol.md).
BAD_PAYLOAD: Final = "bad_payload"
IN_MEMORY: Final = "in_memory"
LIBRARY_EXISTS: Final = "library_exists"
NO_FUNCTION: Final = "no_function"
NO_KEY: Final = "no_key"
OUTSTANDING: Final = "outstanding"
REPLICA: Final = "replica"
WORKER_EXITED: Final = "worker_exited"


class ShmcacheError(Exception):
    """The base class of all shmcache errors."""

    finding = ""
    """The message before `with_remedy`."""

    def with_remedy(self, remedy: str) -> Self:
        self.finding, self.args = str(self), (f"{self}: {remedy}",)
        return self


def join_redis_py(error: ShmcacheError) -> None:
    """If the program has imported redis-py, make the error also an instance of the matching class there."""
    if (base := getattr(module := sys.modules.get("redis.exceptions"), "RedisError", None)) and not isinstance(error, base):
        ours: type = type(error)
        kinds = (Unavailable if isinstance(error, InstanceNotFound) else ours).__mro__
        names = ["NoScriptError"] * (getattr(error, "code", None) == "NOSCRIPT") + [kind.__name__ for kind in kinds]
        namesakes = (getattr(module, name, None) for name in names)
        error.__class__ = _joined(ours, next(filter(None, namesakes), base))


@functools.cache
def _joined(ours: Any, theirs: Any) -> Any:
    """Its instances are pickled as `ours`, which every process can import."""
    members = {"__module__": ours.__module__, "__repr__": ours.__repr__, "__reduce__": lambda error: (ours, *ours.__reduce__(error)[1:])}
    return type(ours.__name__, (ours, theirs), members)


class ConfigError(ShmcacheError):
    """An option or argument is invalid. The message names the option and where it came from."""


class InstanceNotFound(ShmcacheError):
    """No instance of that name runs on this host."""


class StartFailed(InstanceNotFound):
    """An auto-started server failed to start, or /dev/shm is missing or read-only.

    The message is the cause or the server's last line; `log` is the path of its log.
    """

    def __init__(self, message: str, log: str = "") -> None:
        super().__init__(message)
        self.log = log


class LoadFailed(ShmcacheError):
    """The load that this caller waited for raised an exception, with class name `kind` and message `text`.

    It is also an instance of that class, with the same arguments and attributes. A load that requests its own
    key gets a plain LoadFailed of the kind `RecursionError`.
    """

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(kind, text)
        self.kind, self.text = kind, text

    def __str__(self) -> str:
        return f"the load failed: {self.kind}: {self.text}"


class InstanceExists(ShmcacheError):
    """An instance of that name is already running."""


class LayoutMismatch(ShmcacheError):
    """A shared memory region has another layout version, or does not belong to shmcache."""


class ReleaseMismatch(LayoutMismatch):
    """A server is more than one release older or newer. The message names the remedy, usually a full restart."""


class NoSpace(ShmcacheError):
    """/dev/shm or the memory cgroup is full."""


class DamagedFile(ShmcacheError):
    """A snapshot or append-only file is corrupt. `name` is the file, `offset` the byte and `what`
    the fault.
    """

    def __init__(self, name: str, offset: int, what: str) -> None:
        super().__init__(f"{name}, offset {offset}: {what}")
        self.name, self.offset, self.what = name, offset, what


class WrongKey(ShmcacheError):
    """A file is encrypted with a key that was not provided."""


class ArchiveError(ShmcacheError):
    """The archive's object store is unreachable, or an object is missing or wrong."""


class NotDurable(ShmcacheError):
    """The append-only file's disk is full or has failed.

    The message says whether the write was applied in memory.
    """

    reason = ""


class WatchError(ShmcacheError):
    """A watched key changed, so the transaction was not executed."""


class LockError(ShmcacheError, ValueError):
    """A lock is not held or could not be acquired. `lock_name` is its key.

    If the program has imported redis-py, its `LockError` catches this one too.
    """

    def __init__(self, message: str = "", lock_name: Any = None) -> None:
        super().__init__(message)
        self.message, self.lock_name = message, lock_name
        join_redis_py(self)


class LockNotOwnedError(LockError):
    """The lock expired or was deleted, so another client may hold it."""


class LockLost(LockNotOwnedError):
    """A lock or permit of `Cache` expired or was deleted before its release."""


class ProtocolError(ShmcacheError):
    """A message does not follow the wire protocol (docs/internals/protocol.md)."""


class LimitExceeded(ShmcacheError):
    """A message, batch or queue is over its limit. Nothing was executed."""

    reason = ""


class BadChannel(ShmcacheError, ValueError):
    """A channel name is empty, is reserved, or contains a zero byte."""


class DataError(ShmcacheError, TypeError):
    """An argument is invalid, or a value has a type that cannot be stored."""


class Unsupported(ShmcacheError, AttributeError):
    """This client lacks a redis-py method, or a call on `memory://` needs a server. The message names the alternative."""


class NotReplicated(ShmcacheError):
    """A write was applied, but only `acknowledged` of the `needed` replicas confirmed it in time."""

    def __init__(self, message: str, acknowledged: int = 0, needed: int = 0) -> None:
        super().__init__(message)
        self.acknowledged, self.needed = acknowledged, needed


class NotEnoughReplicas(ShmcacheError):
    """Fewer than `min_replicas_to_write` replicas are connected and in sync. Nothing was executed."""


class TooStale(ShmcacheError):
    """The replica lags by more than `max_staleness`."""


class Unavailable(ShmcacheError, ConnectionError):
    """The server could not be reached. Nothing was executed, unless the error is an OutcomeUnknown."""


class OutcomeUnknown(Unavailable):
    """The reply to a write was lost, so it may or may not have been executed.

    This includes a write that was sent again and then refused.
    """

    reason = ""


class NotAuthorized(Unavailable):
    """The server refused the handshake: a key is missing, wrong or not authorized."""


class CacheTimeout(ShmcacheError, TimeoutError):
    """The call timed out.

    An idempotent write, such as a plain SET or DEL, may have been executed. It will not be executed later,
    and is safe to repeat. Other writes raise OutcomeUnknown instead.
    """


class LockTimeout(LockError, CacheTimeout):
    """A lock or semaphore could not be acquired in time."""


class ResponseError(ShmcacheError):
    """An error reply to a command, with its `code` (such as `WRONGTYPE`) and `message`."""

    default_code = "ERR"
    reason = ""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message if self.code == "ERR" else f"{self.code} {self.message}"


class CommandFailed(ResponseError):
    """ERR: an unknown command, a syntax error, a wrong number of arguments or an invalid value."""


class WrongType(ResponseError):
    """WRONGTYPE: the key holds another type of value."""

    default_code = "WRONGTYPE"


class OutOfMemory(ResponseError):
    """OOM: the memory limit is reached, and the eviction policy cannot free enough."""

    default_code = "OOM"


class CrossSlot(ResponseError):
    """CROSSSLOT: the keys belong to different replica sets."""

    default_code = "CROSSSLOT"


class Moved(ResponseError):
    """MOVED: the shard does not own the key's slot."""

    default_code = "MOVED"


class WrongSet(ResponseError):
    """WRONGSET: a key belongs to another replica set of the cluster.

    Nothing of the command, or of its transaction, was executed.
    """

    default_code = "WRONGSET"


class Wider(ResponseError):
    """WIDER: a command or script needs more shards than its keys name. The client handles this itself."""

    default_code = "WIDER"


class NotReached(ResponseError):
    """UNAVAILABLE: another shard that the command needs is busy or starting. Nothing was executed."""

    default_code = "UNAVAILABLE"


class ReadOnly(ResponseError):
    """READONLY: a write was sent to a replica, or in a read-only request."""

    default_code = "READONLY"


class Unblocked(ReadOnly):
    """UNBLOCKED: the instance became a replica while a command was blocked."""

    default_code = "UNBLOCKED"

    @classmethod
    def by_demotion(cls) -> "Unblocked":
        return cls(cls.default_code, "force unblock from blocking operation, instance state changed (master -> replica?)")


class Loading(ResponseError):
    """LOADING: a replica is in a sync and cannot answer this read, or an import refuses this write."""

    default_code = "LOADING"


class StalePlan(ResponseError):
    """REPLAN: the request used an outdated slot map and was not executed. The client handles this itself."""

    default_code = "REPLAN"


class ScriptLacksReplicas(ResponseError, NotEnoughReplicas):
    """NOREPLICAS: NotEnoughReplicas as the result of one script in a batch."""

    default_code = "NOREPLICAS"


class ScriptNotDurable(ResponseError, NotDurable):
    """MISCONF: NotDurable as the result of one script in a batch."""

    default_code = "MISCONF"


class ShardFull(ResponseError):
    """NOSPACE: /dev/shm is full. The write was not executed."""

    default_code = "NOSPACE"


class OverLimit(ResponseError, LimitExceeded):
    """LIMIT: a key or value is too large."""

    default_code = "LIMIT"


_BY_CODE: dict[str, type[ResponseError]] = {
    cls.default_code: cls
    for cls in (CommandFailed, WrongType, OutOfMemory, CrossSlot, Moved, Wider, NotReached, ReadOnly, ShardFull, OverLimit)
} | {cls.default_code: cls for cls in (WrongSet, Loading, StalePlan, ScriptLacksReplicas, ScriptNotDurable)}
_REFUSALS: dict[str, type[ShmcacheError]] = {
    "PROTOCOL": ProtocolError,
    "LIMIT": LimitExceeded,
    "DEADLINE": CacheTimeout,
    "NOTDURABLE": NotDurable,
    "UNAVAILABLE": Unavailable,
    "OUTCOMEUNKNOWN": OutcomeUnknown,
    "NOTREPLICATED": NotReplicated,
    "NOREPLICAS": NotEnoughReplicas,
    "STALE": TooStale,
    "RELEASE": ReleaseMismatch,
}


def _reason(fields: dict[str, Any] | None) -> str:
    return (fields or {}).get("reason") or ""


def from_reply(code: str, message: str, fields: dict[str, Any] | None = None) -> ResponseError:
    """The error of one failed command; an unknown code gives a plain `ResponseError`."""
    error = _BY_CODE.get(code, ResponseError)(code, message)
    error.reason = _reason(fields)
    return error


def from_refusal(code: str, message: str, fields: dict[str, Any] | None = None) -> ShmcacheError:
    """The error that a whole message ended with (flag ERROR); nothing of it was executed, `NotReplicated` and `OutcomeUnknown` excepted."""
    refusal = _REFUSALS.get(code)
    if refusal is None:
        return from_reply(code, message, fields)
    if refusal is NotReplicated and fields:
        message += ". If a replica is gone for good, lower `ack` or `--replicas`, or run `shmcache replicas --forget ID`"
        return NotReplicated(message, int(fields.get("acknowledged", 0)), int(fields.get("needed", 0)))
    error = refusal(message)
    if isinstance(error, NotDurable | LimitExceeded | OutcomeUnknown):
        error.reason = _reason(fields)
    return error
