"""The native engine: one shard's memory layout, its only writer, and its lock-free readers.

The engine knows nothing of sockets, processes, file names or topology: it is handed
file descriptors of shared memory objects and maps them. All times are unix milliseconds,
all sizes bytes, unless a name says otherwise. Keys are `bytes` of 0..=MAX_KEY_BYTES, values `bytes` of
0..=MAX_VALUE_BYTES. A `str` key or value is its UTF-8 encoding; an `int` its decimal digits.

Memory safety depends on three rules that the engine cannot check:

* A descriptor stays open during the call. If the engine takes it over, or a callback returns it, Python no longer uses or closes it.
* A socket's address is pyzmq's `underlying`. The socket stays open while the engine has it, and one thread uses it at a time.
* No other thread writes to a buffer's memory during the call.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, final

LAYOUT_VERSION: Final[int]
TREE_LAYOUT_VERSION: Final[int]
"""Of the hints region of a shard that keeps large collections in trees, whatever its headers."""
RECORDS_VERSION: Final[int]
"""What a receiver of log records declares that it can apply."""
LOG_VERSION: Final[int]
"""Of the log region. Earlier versions are read too."""
FRAME_HEADER: Final[dict[str, int]]
"""The constants of `protocol/src/lines/header.rs`."""
HUB_WIRE: Final[dict[str, int]]
"""The constants of `protocol/src/hub_wire.rs`."""
FRAME_HEADER_BYTES: Final[int]
PAGE_BYTES: Final[int]
FLAGS_AT: Final[int]
"""The offset of the flags in a log record."""
FLAG_MORE: Final[int]
MAX_LEASE_MS: Final[int]
COMPACT_ENTRIES_MAX: Final[int]
SLOT_COUNT: Final[int]
MAX_KEY_BYTES: Final[int]
MAX_VALUE_BYTES: Final[int]
MAX_BATCH_COMMANDS: Final[int]
MAX_TRANSACTION_COMMANDS: Final[int]
"""Only shards with lower numbers take part in transactions over several shards."""
MIN_MEMORY_BYTES: Final[int]
SHARE_MINIMUM_DIVISOR: Final[int]
PACKED_ELEMENT_BYTES_MAX: Final[int]
"""A shard keeps at least this part of its share as its limit."""
ROOM_DIVISOR: Final[int]
"""A cache has room while its shards leave this part of all memory unneeded."""
POLICIES: Final[tuple[str, ...]]
"""Names of the eviction policies, as in Redis' `maxmemory-policy`."""
FAIL_POINTS: Final[tuple[str, ...]]
"""Named places inside the engine's mutations where `arm_fail_point` may end the process."""
HAS_ASSERTIONS: Final[bool]
DEBUG_BUILD: Final[bool]
BOOT_CLOCK: Final[int]
"""For `time.clock_gettime`: the monotonic clock that goes on while the host is suspended."""

DATABASE_PREFIXES: Final[tuple[bytes, ...]]
"""What stands before the keys of each database of the Redis port, as they are stored; nothing for database 0."""
PART_PREFIX: Final[bytes]
"""Begins the names of the parts of large collections in the log; no key of a user does."""
EVENTS_TAILER_NAME: Final[str]
"""While a tailer has this name, the log has an event for each command of a transaction."""
MARK_KEY: Final[bytes]
"""The key of a log record that only ties the parts of a transaction together."""
DATABASES_SECTION: Final[bytes]
"""The argument with which the workers' INFO skips the count of clients."""

FLAG_TRANSACTION: Final[int]
"""Batch flag: all commands of the batch take effect as one atomic log group."""
FLAG_SCRIPTS: Final[int]
"""Batch flag: it may have script commands."""
SCRIPT_NOTICE_S: Final[float]
"""A script that runs for longer can be found, and ended, by SCRIPT KILL."""
LIBRARIES_BYTES_MAX: Final[int]
"""Texts of all function libraries together."""
FLAG_READ_ONLY: Final[int]
"""Batch flag: a command that may write is refused."""

class EngineError(Exception):
    """The engine refuses: a bad argument, a region that cannot be used."""

class LayoutMismatch(EngineError):
    """The region has another layout version or is not one of ours."""

class NoRoom(EngineError):
    """The memory limit has refused a record."""

class NoSpace(EngineError):
    """/dev/shm (or the memory cgroup) has no space for the region."""

class Busy(EngineError):
    """A reader's bounded retries ran out (the bucket is being changed, or its owner died in it): ask the owner."""

class Retired(EngineError):
    """The mapped region is no longer the instance's: map it again by name."""

class Overtaken(EngineError):
    """The log ring has overwritten records that this tailer had not read: resynchronise."""

class CommandError(EngineError):
    """A command's error reply; `code` is its first word (ERR, WRONGTYPE, OOM, ...)."""

    code: str
    message: str

class CommandSpec(NamedTuple):
    """One row of the command table, the only place where commands are described."""

    name: str
    """Upper case, `b"GET"` on the wire."""
    arity: int
    """As in Redis: with the name; negative means at least that many."""
    first_key: int
    """Index of the first key counted from the name (1-based); 0 if there is none."""
    last_key: int
    """Index of the last key; -1 is the last argument; 0 if there is none."""
    key_step: int
    """Distance of one key to the next (2 in MSET)."""
    flags: frozenset[str]
    """Of: `write`, `readonly`, `fast`, `denyoom` (may need memory), `idempotent` (a repetition leaves the same
    state; a client may send it again when the answer was lost), `local` (answered by a lock-free reader),
    `all_shards` (has no key: it concerns every shard), `blocking` (waits for an element: the engine tries once and answers nil)."""
    split: str
    """How one command over several shards is split and merged: `none` (keys must share a slot), `values` (MGET: one
    result per key, in order), `pairs` (MSET: key-value pairs, reply OK), `sum` (DEL, EXISTS, TOUCH, DBSIZE), `concat` (KEYS),
    `ok` (FLUSHALL), `any` (RANDOMKEY, PING: one shard), `cursor` (SCAN), `text` (INFO)."""
    family: str
    """Family for the latency histograms: `read`, `write`, `counter`, `expiry`, `scan`, `keyspace`, `server`, `hash`, `list`, `set`, `zset`, `stream`."""
    summary: str
    numkeys: int
    """Index of the argument that says how many keys follow it; 0 if there is none."""
    keys_after: tuple[str, tuple[tuple[str, int], ...]]
    """A word, and options that may stand before it with the number of their arguments: the first half of what follows the word are keys. The word is
    empty if there is none."""
    named: tuple[int, tuple[bytes, ...], tuple[bytes, ...]]
    """Options that name more keys: from which argument on they may stand (0: there are none), those before a key that is written to, and those before a
    pattern of keys that are read."""
    group: str
    """Redis' group of it, and behind it categories of the ACL that do not follow from that and the flags."""
    access: str
    """What it does with its first key and, behind a comma, with the others if that is something else, in Redis' words (COMMAND GETKEYSANDFLAGS). Empty: it
    reads them, or changes them if it writes."""
    uses: tuple[str, str]
    """The same for its first key and for the others, never empty."""
    syntax: str
    """Its arguments, in the notation of docs/reference/commands.md."""

COMMANDS: Final[tuple[CommandSpec, ...]]
"""What the engine carries out."""
OTHERS: Final[tuple[CommandSpec, ...]]
"""What Python answers, and subcommands (`CONFIG SET`). Flags are Redis' words, and `always` (subscribers may give it, too), `at_once` (MULTI does not queue it)
and `nomonitor`. Some commands are in `COMMANDS`, too: the gateway answers them itself."""

PUSHES: Final[frozenset[str]]
"""The names in `COMMANDS` that can serve a blocked consumer."""

KEY_READ: Final[int]
KEY_WRITE: Final[int]
ANY_OTHER_DATABASE: Final[bytes]
"""As the beginning of a pattern: any database but 0."""
EXACT_KEYSPACE: Final[bytes]
"""The section of a shard's INFO whose key counts are exact also just after a restart."""

def key_positions(args: Sequence[Any]) -> list[int]:
    """Indexes of a command's keys, also of one behind STORE. None if the command is unknown or its number of keys is wrong."""

def pattern_positions(args: Sequence[Any]) -> list[int]:
    """Indexes of the key patterns of SORT's BY and GET."""

def option_position(args: Sequence[Any], name: str) -> int:
    """The index of the argument of an option of SET, LEASE, XREAD or XREADGROUP; 0 if the option is not given."""

def key_uses(args: Sequence[Any]) -> list[tuple[int, str, int]]:
    """For each key: its index, its use as in `CommandSpec.access`, and the permissions that it needs (`KEY_READ`, `KEY_WRITE`)."""

def are_repeatable(commands: Sequence[Sequence[Any]]) -> bool:
    """Whether the commands may be sent again when their outcome is unknown.

    Not with a condition, or if a result or a write depends on a key that they change.
    """

def first_wave(
    commands: Sequence[Sequence[Any]], places: Sequence[int | None], orders_reads: bool
) -> tuple[int, bool]:
    """How a pipeline keeps its pushes and reads in order. `places`: each command's shard or replica set; None for several.

    `(n, False)`: the first n commands may run in parallel, and then the rest. `(n, True)`: one worker should execute the first n.
    """

def with_prefix(prefix: bytes, args: Sequence[Any]) -> list[Any]:
    """The command with a prefix before each key and key pattern."""

def without_prefixes(args: Sequence[Any], result: Any) -> Any:
    """The command's result without the database prefixes of its keys."""

def split_database(key: bytes) -> tuple[int, bytes]:
    """The database of a stored key, and the key as its clients know it."""

def glob_matches(pattern: bytes, text: bytes) -> bool:
    """Whether all of the text matches a Redis glob pattern."""

def merge_info(texts: Sequence[bytes | str]) -> bytes:
    """One INFO text for several shards: counters are added up, and the sections Server and Clients are those of the first."""

def key_slot(key: bytes | str | int) -> int:
    """Hash slot 0..16383 of a key or of its {hash tag}: CRC16/XMODEM mod 16384, as Redis Cluster."""

def key_slots(keys: Sequence[bytes | str | int]) -> list[int]: ...
def crc32c(data: bytes, so_far: int = 0) -> int:
    """CRC-32C (Castagnoli) of the data, behind what has the checksum `so_far`."""

def set_library_files(owner: Owner, paths: tuple[Path, Path], gid: int) -> None:
    """The current file and its spare copy (`engine/shm/src/log/libraries.rs`). Without them an owner ignores libraries in records."""

def settle_libraries(owner: Owner, is_new: bool) -> None:
    """At shard 0: complete a killed owner's change, and log what has reached the file in another way, unless the shard `is_new`. Raises OSError."""

def state_libraries(owner: Owner) -> None:
    """At shard 0: log the function libraries as they are. Raises OSError."""

def libraries_stated_after(data: bytes, time_ms: int) -> bool:
    """Whether these log records state the function libraries of a later time. Such a record has an old stamp."""

def libraries_in(data: bytes) -> bytes | None:
    """The last function libraries in these log records."""

def library_name(text: bytes) -> str:
    """The name in a function library's `#!` line. Raises `CommandError`."""

@final
class Scripts:
    """Enables Lua in an owner: it then executes script commands in batches with FLAG_SCRIPTS."""

    def __new__(
        cls,
        owner: Owner,
        *,
        folder: str,
        instance: str,
        time_limit_ms: int,
        redis_version: str,
        run_id: str,
        log: Callable[[int, str, str], object],
        start_hub: Callable[[], object],
    ) -> Scripts:
        """`log` gets a level from 0 to 3, an event and a text. `start_hub` raises if pub/sub is turned off."""
    def figures(self) -> dict[str, int]:
        """scripts, script_bytes, functions, libraries and lua_bytes."""
    def only_reads(self, command: str, name: str) -> bool:
        """Whether the script of EVALSHA, or the function of FCALL, exists and declares `no-writes`."""
    def send_messages(self) -> None:
        """Publish the messages of a prepared part that was committed."""
    def close(self) -> None:
        """Free Lua, and remove the texts that this worker shares."""

@final
class TlsContext:
    """A server's certificate for `Port`. `libraries`: where OpenSSL is looked for. Raises EngineError."""

    def __init__(self, libraries: list[str], cert: bytes, key: bytes, ca: bytes, needs_cert: bool) -> None: ...

@final
class Accepted:
    """A client that the port has accepted while users or role were changing."""

def revoke_permits(fd: int) -> None:
    """End the local reads under the permits of a gateway's region."""

LOCAL_READS: frozenset[str]
"""The commands that a `Permit` may answer."""
READER_VERSION: int
"""The argument of CLIENT SHM."""

@final
class Permit:
    """The local reads of one redis-py connection (docs/internals/library.md)."""

    def __init__(self, line: bytes, encoder: Any) -> None:
        """`line`: the reply to CLIENT SHM, whatever it is. `encoder`: redis-py's, or None for strict UTF-8."""
    def read(self, args: tuple[Any, ...], decodes: bool, /) -> Any:
        """The reply as redis-py's parser returns it, or NotImplemented. The connection must have no request in flight."""
    def stats(self) -> tuple[int, int, str]:
        """Local reads, reads that were sent, and why the last one was."""

@final
class Port:
    """The I/O threads of the Redis port (docs/internals/gateway.md). Methods ignore connections that are gone."""

    def __init__(self, gateway: int, doorbells: list[tuple[str, int]], hub: str, permits: tuple[str, int] | None) -> None:
        """One I/O thread for each item of `doorbells`: the name of its log tailers, and the descriptor by which workers wake it.

        `permits`: name and descriptor of an empty region.
        """
    def fileno(self) -> int:
        """Readable while there are events."""
    def take_events(self) -> list[tuple[Any, ...]]:
        """Each begins with its name; `Gateway.hear` has their fields."""
    def configure(
        self, checks_all: bool, has_monitors: bool, is_in_cluster: bool, output: list[tuple[int, int, int]], input_bytes_max: int,
        idle_timeout_s: int, slow_us: int, tracked_keys_max: int,
        redirects: tuple[tuple[int, ...], bytes, list[tuple[str, str] | None], bool] | None,
        welcome: tuple[list[tuple[bool, bytes | None]], bool, int, TlsContext | None, list[list[bytes]]],
    ) -> None:
        """It applies before the next command. `output`: the limits of ordinary clients and of subscribers.

        `redirects`: see `gateway.failover.redis_cluster.Redirects`. The tracked keys, watched keys and
        shard channels of slots that they take away are invalidated or unsubscribed.
        """
    def set_topology(
        self, reader: Reader, slots: bytes, guards: list[tuple[Pages, int, int]], lease: Pages | None,
        is_direct: bool, is_read_only: bool, message_bytes: int, names: list[str],
    ) -> None:
        """Once a guard changes or the lease ends, Python checks each command. The first guard is that of the users.

        `names`: of the objects that reader, guards and lease may have mapped.
        """
    def set_logs(self, logs: list[int], disk_path: str) -> None:
        """Descriptors of the write logs, which are copied, and the path of the persistence region, which may appear later."""
    def set_acks(self, acks: Acks, first_waiter: int) -> None:
        """What WAIT reads, once the instance has a relay. `first_waiter`: the first thread's number for `Acks.take_waiters`."""
    def missing_lines(self, serving: list[bool]) -> list[list[int]]:
        """By thread: the serving shards that it has no channel to. The others get no further frames."""
    def add_line(self, thread: int, shard: int, memory: int, bell: int, epoch: int, frame_bytes_max: int) -> None:
        """It takes over both descriptors."""
    def invalidate_all(self) -> None:
        """Invalidate all tracked and watched keys."""
    def listen(self, fd: int, has_tls: bool, is_sentinel: bool) -> None:
        """Accept the clients of a non-blocking socket. The descriptor is copied."""
    def admit(self, accepted: Accepted) -> None:
        """Admit or refuse the client of an `accepted` event, on the terms of the last `configure`."""
    def take_arrivals(self) -> list[tuple[Any, ...]]:
        """The connections that Python does not know yet: see `gateway.clients.Arrival`."""
    def set_session(self, id: int, resp3: bool, is_monitor: bool, needs_login: bool, rights: bytes | None) -> None: ...
    def blocking_command(self, id: int) -> list[bytes]:
        """The unanswered one, with keys as they are stored; empty if there is none."""
    def set_reads_stale(self, id: int, reads_stale: bool) -> None: ...
    def set_late_writes(self, id: int, has_any: bool) -> None: ...
    def reset(self, id: int) -> None: ...
    def mute(self, id: int, is_muted: bool | None) -> None:
        """CLIENT REPLY; None is SKIP."""
    def track(self, id: int, options: tuple[bool, bool, bool, bool, int, list[bytes]] | None) -> None: ...
    def set_caching(self, id: int, caching: bool) -> None: ...
    def answer(self, id: int, reply: bytes | None) -> None:
        """The reply to a call. For a check, None allows the command and a reply refuses it."""
    def finish(self, id: int, outcomes: Sequence[tuple[bool, bytes] | None]) -> None:
        """For each unit that was handed over: True and its msgpack results, or False and its RESP reply.

        None: it was not executed, and the port goes on with it when the client has read its replies.
        """
    def push(self, id: int, data: bytes) -> None: ...
    def expect_acks(self) -> None:
        """The workers hold the replies to writes for replicas."""
    def drain(self) -> bool:
        """Before `stop`: withdraw the blocking commands, and begin no command. True while one lacks its reply."""
    def unpark(self, id: int, with_error: bool | None) -> bool:
        """End a parked command's wait; with None, Python is handed it. Returns whether there is one."""
    def close(self, id: int, urgency: int) -> None:
        """0: when idle; 1: after the replies that it is owed; 2: now."""
    def states(self, ids: list[int]) -> list[tuple[tuple[Any, ...], tuple[Any, ...]]]: ...
    def totals(self) -> list[int]:
        """The fields of `gateway.connection.Totals`."""
    def subscribers(self, channels: list[bytes]) -> list[int]:
        """The ids of the connections that are subscribed to one of these, by name or by a pattern."""
    def take_counts(self) -> list[tuple[tuple[int, ...], float, dict[str, int], dict[str, Any]]]: ...
    def stop(self) -> None: ...

def arm_fail_point(name: str, after: int = 0) -> None:
    """Kill this process by SIGKILL at the `after`+1-th passage of the named point. For tests."""

BACKGROUND_WORK: Final[tuple[str, ...]]

def slow_down(path: str | None) -> None:
    """For tests: this file has a uint64 for each of BACKGROUND_WORK, the least milliseconds between two of its slices."""

def seed_entropy(seed: int | None) -> None:
    """For tests: the hash seeds and ids that this thread draws follow from the seed, until it is None."""

def use_portable_backing() -> None:
    """Treat regions as on macOS from now on. For tests, before the process makes its first region."""

LEASE_UNTIL_AT: Final[int]
SERVED_SERIAL_AT: Final[int]
CUTOVER_AT: Final[int]
SERVED_SLOTS_AT: Final[int]
LEASE_EPOCH_AT: Final[int]
"""Offsets of the primary lease's words in the cluster region."""
LINES_ANSWER: Final[int]
LINES_PASS: Final[int]
LINES_HELD: Final[int]
"""Modes of `Lines.serve`."""
PEERS_VERSION: Final[int]
"""First byte of the headers of frames between workers."""
LINE_BYTES: Final[int]
"""Size of a line's memory."""
LARGE_LINE_BYTES: Final[int]
"""The same for a process that speaks for many."""

def format_line(memory_fd: int) -> None:
    """Make a new object of LINE_BYTES or LARGE_LINE_BYTES zeros a line: two rings between a client on the host and a worker. It must not be able to shrink."""

PARKED_BYTES_MAX: Final[int]
"""Their memory."""

def unblock_writers(owner: Owner) -> None:
    """End the blocked commands that write with UNBLOCKED."""

def drain_parked(owner: Owner) -> None:
    """End all blocked commands with UNAVAILABLE, and park no more."""

CLAIM_ROW_BYTES: int
def join_board(owner: Owner, fd: int, bells: Sequence[Path], stays_awake: bool) -> None:
    """Take claims from now on. `bells`: each worker's wake-up socket. The `open` of `set_peers` needs a method `is_running(shard)`."""

def leave_board(owner: Owner) -> bool:
    """Returns whether no worker is left on the board."""

def cross_counts(owner: Owner) -> list[tuple[str, int]]:
    """The worker's statistics as a coordinator."""

def parked_counts(owner: Owner) -> tuple[int, int]:
    """The numbers of blocked commands, and of this shard's keys that are waited for."""

class LineGone(EngineError):
    """The other side of a line has ended, or does not keep to the protocol."""

@final
class Detour(Exception):
    """`Dispatcher` has not finished a call. `args` is empty, or what there is to continue with.

    That is: the raw results of the first commands, the frames in flight (as `client.transport.lines.Sent`), and the deadline in
    seconds of the monotonic clock. An Ellipsis among the results stands for a command in flight, or else for a deferred read.
    """

@final
class Sampler:
    """An observer's end of a shard's sampled accesses. It does not count as a client.

    `draws` and `trace` keep their kind of sampling on for two seconds. They return the samples since the last call and
    the number of lost ones, or None while the shard does not sample so.
    """

    def __new__(cls, data_fd: int, hints_fd: int) -> Sampler: ...
    def draws(self) -> tuple[list[tuple[int, bool, int, int]], int] | None:
        """Accesses drawn by chance: hash, whether it is a write, how many accesses it stands for, 0."""

    def trace(self, level: int) -> tuple[list[tuple[int, bool, int, int]], int] | None:
        """Accesses of at least the hashes below 2 ** (64 - level): hash, whether it is a write, bytes, ms to live."""

    def key(self, hash: int) -> bytes | None:
        """The stored key with this hash."""

    def info(self) -> dict[str, Any]:
        """As `region_info`, with `client_hits`, `client_misses`, `flush_epoch` and `sampling`."""

MODEL_PERCENTS: list[int]
"""The sizes that a `ShardModel` simulates, in percent of the present one."""

@final
class ShardModel:
    """Small LRU caches that follow one key in 2 ** level (engine/shm/src/curve.rs). Times are seconds."""

    def __new__(cls, memory_bytes: int, keys_max: int, overhead_bytes: int = 0) -> ShardModel: ...
    def feed(self, samples: list[tuple[int, bool, int, int]], now: float) -> int:
        """Takes what `Sampler.trace` gives. Returns how many of the samples belong to this level."""

    def halve(self) -> None: ...
    def expire(self, now: float) -> None: ...
    def flush(self) -> None: ...
    def restart_counts(self) -> None: ...
    def counts(self) -> list[tuple[int, int, int, int]]:
        """For each size: the keys that it holds; scaled up to all keys its misses, assumed misses and assumed hits."""

    @property
    def level(self) -> int: ...
    @property
    def is_warm(self) -> bool: ...
    @property
    def real_misses(self) -> int: ...
    @property
    def sampled_reads(self) -> int: ...

@final
class Pages:
    """A mapping of a whole region, which lasts as long as the object and keeps no descriptor.

    Every access is atomic for each aligned 8-byte word. Stores release and loads acquire. The methods raise `EngineError`
    outside the region, for an unaligned word, and for a store to a read-only mapping.
    """

    def __init__(self, fd: int, *, writable: bool = False) -> None:
        """Raises `EngineError`: it cannot be mapped."""

    def __len__(self) -> int: ...
    def __getitem__(self, part: slice) -> bytes:
        """A copy. Consistency across words needs a serial or a checksum."""

    def load(self, at: int) -> int: ...
    def load_column(self, at: int, step: int, count: int) -> list[int]:
        """`count` words that are `step` bytes apart."""

    def store(self, at: int, value: int) -> None: ...
    def write(self, at: int, data: bytes) -> None:
        """Word by word. The other bytes of a partly covered word keep their values."""

SESSION_PREFIX: Final[bytes]
"""A session's token is this and 16 random bytes."""

def next_request_id() -> int:
    """Counts from 1. `Dispatcher` uses the same counter."""

@final
class TcpWatch:
    """Borrows the descriptor of a connection, whose owner may close it at any time. It never raises."""

    def __new__(cls, fd: int) -> TcpWatch: ...
    @property
    def is_open(self) -> bool:
        """Whether the descriptor is still the same connection. This also works for a Unix socket."""
    def traffic(self) -> tuple[int, int, bool] | None:
        """Bytes received, bytes acknowledged, and whether any are unsent or unacknowledged. Zeros on failure.

        None if the kernel has counted no received byte. gVisor never does."""

@final
class Line:
    """The client's side of a line. Frames are (24 bytes of header, payload), see docs/internals/protocol.md. Not for two threads at once."""

    is_awaited: bool
    """An event loop waits for a reply on it, so `Dispatcher` must not read from it."""

    owner: Any
    """None at first. It is dropped after the connection, so it can keep a DEALER open. Cycles through it are never collected."""

    @staticmethod
    def of_dealer(address: int, watch: TcpWatch) -> Line:
        """Over a DEALER, by pyzmq's `underlying`. It must stay open, and unused by other threads, until `part`.

        `send` raises `LineGone` once the watched connection is closed. It needs `load_libzmq`.
        """
    def part(self) -> None:
        """Stop using the DEALER."""
    def set_session(self, ahead_us: int, valid_until: float, has_session: bool) -> None:
        """For a connection to a router, whose clock is ahead of this host's by at least `ahead_us`.

        `Dispatcher` leaves the line to Python after `valid_until` (`time.monotonic`). With `has_session`, a message that
        is sent while no reply is owed gets the flag CAUGHT_UP.
        """
    @property
    def heard_at(self) -> float:
        """The coarse `time.monotonic` of a router's last reply, or of the line's creation."""
    @property
    def largest_owed(self) -> int:
        """Bytes of the largest payload that was sent to a router since no reply was owed."""
    def __init__(self, memory_fd: int, bell_fd: int, frame_bytes_max: int) -> None:
        """`bell_fd`: a connected socket; how long reading it waits is how long `wait` does. Both descriptors are copied. A payload over
        `frame_bytes_max` ends the line. Raises `EngineError`: that is no line of this layout.
        """

    @staticmethod
    def of_connection(fd: int, frame_bytes_max: int, came: bytes) -> Line:
        """One that is a connection to a ZeroMQ ROUTER, with the handshake behind it and what `came` after that. The descriptor is copied; `wait` takes 50 ms
        at most if reading it does. `sent` and `taken` say nothing.
        """

    def fileno(self) -> int:
        """Readable when the other side has rung."""

    sent: int
    """Position behind all that was sent, in bytes since the line began."""
    taken: int
    """Position behind what the other side has taken: a frame that ends behind it was not seen, and when the line has ended never will be."""

    may_hold_leases: bool
    """Whether closing it could end a lease."""
    def park_may_have_written(self, request: int) -> bool:
        """Whether the PARK frame with this request id may have written; to be asked after the line has ended."""
    waits_to_write: bool
    """Whether `take` can send more once the descriptor is writable."""

    def send(self, header: bytes, payload: bytes) -> bool:
        """Send a frame. False: there was no room for all of it; `wait` and `take` send the rest. Raises `LineGone`."""

    def wait(self) -> tuple[bytes, bytes] | None:
        """The next frame; None if it does not come in time, or a signal did. Other threads run meanwhile. Raises `LineGone`."""

    def linger(self) -> tuple[bytes, bytes] | None:
        """The next frame, if it comes within some microseconds; how many goes by what has paid lately. Nobody else runs meanwhile. Raises `LineGone`."""

    def take_replies(self, reads: bool) -> tuple[list[tuple[bytes, bytes]], bool]:
        """A router's replies so far, unbundled, and whether the connection has ended. A plain one is read once if `reads`."""

    def take(self) -> tuple[bytes, bytes] | None:
        """The next frame if there is one. After None the descriptor becomes readable when there is. Raises `LineGone`."""

@final
class LinePool:
    """Lines to one worker that are in no call."""

    def __init__(self) -> None: ...
    def take(self) -> Line | None: ...
    def give(self, line: Line) -> None: ...
    def close_one(self) -> bool:
        """Drop the least recently used line that holds no lease. False if there is none."""
    def close(self) -> None:
        """Drop them, and all that are given from now on."""

@final
class SocketGuard:
    """Owns a socket's descriptor and closes it when it is dropped, unless the program has closed or reused that number."""

    def __init__(self, fd: int) -> None: ...

    is_whole: bool
    """Whether the number still stands for that socket."""

def load_libzmq(module_path: str) -> bool:
    """Resolve libzmq's functions through pyzmq's extension module. False if it does not export them."""

def plan_refusal(
    tag: int, epoch: int | None, table_code: int, *, is_forwarded: bool, is_direct: bool
) -> tuple[str, str] | None:
    """Code and message for a request whose plan tag does not fit the replica set's `epoch` or this slot table."""

@final
class Router:
    """The router's native threads (docs/internals/router.md).

    A message is `[client, hop ..., header, payload]`, and `client` ends with the number of its socket.
    """

    def __new__(cls, sockets: list[tuple[int, int]], shards: int, /, **limits: Any) -> Router:
        """`sockets`: by number, each ROUTER's thread and pyzmq's `underlying`. Python leaves them alone until `stop`.

        `limits`: the fields of `GivenLimits` in `python/src/router.rs`. It needs `load_libzmq`.
        """
    def fileno(self) -> int:
        """Readable while there are events."""
    def take_events(self) -> list[tuple[str, Any]]:
        """Each is a kind and its subject, as in `net::router::Event`. `asked` and `write` have the message and its CURVE key."""
    def set_view(self, **view: Any) -> None:
        """The fields of `net::router::View`, with the packed `slots`, and `cluster` as a tuple."""
    def expire_view(self) -> None:
        """The next request causes the event `stale`, and waits for `set_view`."""
    def add_line(self, thread: int, shard: int, memory: int, bell: int, frame_bytes_max: int) -> None:
        """It takes both descriptors."""
    def drain_lines(self, shard: int) -> None:
        """The worker gets no further requests, which wait for its successor."""
    def end_lines(self, shard: int) -> None: ...
    def resume(self, request: list[bytes], passes: bool) -> None:
        """Once for each event `asked`. If the request does not pass, the caller answers or refuses it."""
    def check_session(self, request: list[bytes], curve_key: bytes, opens: bool) -> bool | None:
        """Whether its client has an open session, or None if that is no token. `opens` creates a missing session."""
    def outcomes(self, token: bytes, curve_key: bytes, ids: list[int]) -> list[list[bytes] | str] | None:
        """Close the session, and return the result of the control call `outcomes`."""
    def answer(self, reply: list[bytes]) -> None: ...
    def refuse(self, request: list[bytes], code: str, text: str) -> None: ...
    def finish(self, route: list[bytes], request_id: int, reply: list[bytes] | None) -> None:
        """Once for each event `write`, with header and payload if the client gets a reply."""
    def take_heard(self, socket: int) -> tuple[list[int], bool]:
        """The connections by which messages have come since the last call, and whether another one waits."""
    def revoke(self, socket: int, keys: frozenset[bytes]) -> list[int]:
        """Ignore exactly these CURVE keys from now on, and end their waiting requests.

        Returns the descriptors that they have used since the last call.
        """
    def counts(self) -> list[tuple[int, int, int, int, int]]:
        """By thread: requests, replies, refusals, outstanding requests, and those that wait for a worker."""
    def begin_close(self) -> None:
        """From now on, new requests are kept for `stop`."""
    def stop(self, messages_max: int) -> None:
        """Refuse all that no worker has, including so many messages of each socket, and end the threads."""

def open_lines() -> int:
    """The number of `Line` objects in this process. Each has one descriptor."""

def is_interrupt(error: BaseException, /) -> bool:
    """Whether a signal handler raised it, or it is no `Exception`. Code that recovers from errors must raise it again."""

def finish(args: Sequence[Any], result: Any, decode: bool) -> Any:
    """The result of a command as the client's method gives it; `result` as it was on the wire. `decode`: bytes become str. Errors stay as they are."""

def finish_all(commands: Sequence[Sequence[Any]], results: list[Any], decode: bool) -> list[Any]:
    """The same for the results of many commands."""

def encode_reply(args: Sequence[Any], value: Any, resp3: bool, typed: Callable[[Any], tuple[str, Any]]) -> bytes:
    """The same as a Redis client gets it; `args` may be empty. `typed` gives RESP3's mark and the content of a value that is no plain result."""

@final
class EmbeddedHub:
    """Pub/sub within this process (`memory://`). For any number of threads."""

    def __init__(self, *, message_bytes_max: int, queue_bytes_max: int) -> None: ...
    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of its creator, and must not use it."""

    def execute(self, payload: bytes) -> bytes:
        """The results of a request of PUBLISH, SPUBLISH, PUBSUB and PING."""

@final
class EmbeddedSub:
    """Subscriptions and probes at an `EmbeddedHub`, as a SUB socket has them."""

    def __init__(self, hub: EmbeddedHub) -> None: ...
    @property
    def fd(self) -> int:
        """Readable while there are frames."""

    def subscribe(self, topic: bytes) -> None: ...
    def unsubscribe(self, topic: bytes) -> None: ...
    def recv(self, _flags: int, /) -> bytes:
        """The next frame. Raises BlockingIOError if there is none."""

    def close(self) -> None: ...

@final
class Embedded:
    """Executes requests for an owner in this process (`memory://`). For any number of threads."""

    def __init__(self, owner: Owner, hub: EmbeddedHub, *, script_time_ms: int, redis_version: str, log: Callable[[int, str], None]) -> None:
        """`log` gets the level (0 to 3) and the text of what scripts log."""

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of its creator. Then it executes nothing."""

    def send(self, header: bytes, payload: bytes, receiver: Callable[[tuple[bytes, bytes]], None]) -> None:
        """Execute a batch. `receiver` gets its reply: at once, or in the thread whose call ends its wait."""

    def forget(self, request: int) -> None:
        """Drop the reply to a request that may still wait. A blocked command takes no element afterwards."""

    def catch_up(self) -> float | None:
        """Answer the waiters that are due, and tick if it is time. Returns the seconds until the next waiter is due."""

    def set_clock(self, unix_us: int) -> None:
        """Stop the clock of the owner and its readers at this time, until the next call."""

    def retire(self) -> None:
        """Refuse all waiting and all further requests as UNAVAILABLE."""

class Dispatcher:
    """Runs a command, pipeline or transaction in one call. For any number of threads.

    Its methods raise `Detour` for all that is not usual: commands for all shards, other types of arguments, no idle
    line, no plain reply within 50 ms, an error among the results.
    """

    def __init__(
        self,
        slots: bytes,
        /,
        *,
        reader: Reader | None,
        embedded: Embedded | None,
        ways: list[tuple[LinePool, Any] | None],
        guards: list[tuple[Pages, int, int]],
        epoch: int,
        plan: int,
        ahead_us: int,
        frame_bytes: int,
        frame_commands: int,
        decode: bool,
        in_loop: bool,
        bundles: bool = False,
    ) -> None:
        """Describe an instance.

        * `reader`: None behind a router.
        * `embedded`: on `memory://`, the engine that executes all frames instead of the lines' workers.
        * `ways`: for each shard the lines to its worker, and what the caller knows it by.
        * `guards`: words (region, offset, value) that stay the same as long as all of this is true.
        * `epoch`, `plan`: for the header of a command with one key, and of all other frames.
        * `ahead_us`: by how much the server's clock is ahead of this host's, at least. For shared memory only: see `Line.set_session`.
        * `frame_bytes`, `frame_commands`: the limits of a frame.
        * `in_loop`: it never sleeps, and lines stay in their pools after a `Detour`.
        * `bundles`: the router takes all frames of a wave as one message, and can execute its reads after the other frames.
        """

    @property
    def is_current(self) -> bool:
        """Whether all guards hold."""

    def with_options(self, for_reads: bytes, for_writes: bytes) -> Dispatcher:
        """One that puts these packed request options in front of its frames."""

    def call(self, args: tuple[Any, ...], timeout: float, is_raw: bool = False, is_brief: bool = False, /) -> Any:
        """A command's result as the client's method returns it, from shared memory or a worker.

        `is_raw`: the worker's result as it is; a script may end with its database's map.
        `is_brief`: it waits 1 ms instead of 50 for a worker on this host.
        """

    def run(self, commands: list[tuple[Any, ...]], timeout: float, is_transaction: bool, /) -> list[Any]:
        """The raw results of a pipeline or transaction."""

    def read_deferred(self, commands: list[tuple[Any, ...]], results: list[Any]) -> bool:
        """Replace each `...` by its command's result from shared memory. False if one needs a worker."""

ACKS_LAYOUT: Final[dict[str, int]]
"""The constants of engine/shm/src/acks.rs that Python needs, by name."""
DISK_LAYOUT: Final[dict[str, int]]
"""Those of engine/shm/src/disk.rs."""
NAMED_ACKS: Final[list[str]]

def needed_acks(level: int, replicas: int, has_standby: bool) -> int:
    """See `needs.needed`. `level`: as from `needs.ack_level`."""

@final
class Acks:
    """The replicas' acknowledgements in the replication region."""

    def __init__(self, region: Pages, is_in_cluster: bool) -> None:
        """Raises EngineError unless the region is writable."""
    def standby_position(self, shard: int) -> int | None:
        """Up to where all standbys have this shard's log; None if there is no standby."""
    def fsynced_rows(self, shard: int, position: int) -> int:
        """A bit for each replica that has this shard's log on disk up to the position."""
    def take_waiters(self, shards: list[int]) -> list[int]:
        """For the relay, after it has stored positions in these shards: the workers and gateway threads to ring."""

@final
class Ringer:
    """Rings doorbells."""

    def __init__(self) -> None: ...
    def ring(self, path: str) -> None:
        """Never blocks. Nothing happens if no process listens at `path`."""
    def close(self) -> None: ...

@final
class Lines:
    """The worker's side of all its lines, and the admission of all its requests.

    A `message` is `[route ..., header, payload]`; the route is a line's number or a ZeroMQ envelope. An `ack` is a level
    and a timeout in ms (None: the instance's). A `refusal` is the code and the text with which the worker refuses the request now.
    """

    def __init__(self, frame_bytes_max: int, dormant_pause_ms: int = 0, epoch: int = 0, ack: int = 0) -> None:
        """`epoch`: for the headers of replies. `ack`: the level (`needs.ack_level`) of batches without options."""
    def __len__(self) -> int: ...
    def add(self, memory_fd: int, bell_fd: int, frame_bytes_max: int = 0, is_shared: bool = False) -> int:
        """Take up a line, whose `bell_fd` must not wait. Both descriptors are copied; returns the one of the bell, which is closed when the line ends.
        `frame_bytes_max`: another limit than that of the others. `is_shared`: it carries many clients' requests, so its end ends no lease.

        It is to be registered with the epoll of `serve`, for EPOLLIN, EPOLLRDHUP and EPOLLET: rings are not always taken from it.
        """

    def reply(self, number: int, header: bytes, payload: bytes) -> None:
        """Answer a frame that `serve` passed on. Nothing happens if its line has ended."""

    held: int
    """Replies that wait for replicas or the disk."""

    has_unacknowledged: bool
    """Whether one of them answers a write that asks for replicas."""

    durable: int | None
    """Write-only. The log's position on the disk; None if no reply waits for the disk."""

    fenced_writes: int
    """Requests that were refused for lack of the primary lease."""

    stays_until: str | None
    """A path. While there is no such file, answered requests do not make `serve` return early.

    Each tick looks, and sets None once it exists.
    """

    def set_waiting(self, sender: tuple[int, int], is_waiting: bool) -> None:
        """While a sender (`sender_of`) waits, `serve` passes all its frames on. It begins that itself when it passes on a `Suspended` as payload."""

    def learn(self, encoded: bytes, options: tuple[tuple[int, int | None], int | None]) -> None:
        """From now on, `serve` also executes batches behind these options: acknowledgements, and a reply limit."""

    def submit(self, owner: Owner, message: list[Any], batch: bytes, options: tuple[tuple[int, int | None], int | None], refusal: tuple[str, str] | None, ticket: int) -> int | Suspended | None:
        """Admit and execute a batch, and send or hold its reply. Returns None then; a number as `Owner.execute_for`."""

    def resume(self, owner: Owner, message: list[Any], job: Suspended, may_wait: tuple[bool, bool], refusal: tuple[str, str] | None) -> bool:
        """False if the batch is suspended again. `may_wait`: whether its next unit may wait to evict, and to borrow."""

    def abandon(self, owner: Owner, message: list[Any], job: Suspended, text: str) -> None:
        """Answer the commands that have not run with UNAVAILABLE."""

    def admit_call(self, owner: Owner, message: list[Any]) -> bool:
        """Check a header as that of a batch, and refuse the message if that fails. CONTROL needs no primary lease."""

    def count_acks(self, owner: Owner, message: list[Any], ack: tuple[int, int | None]) -> None:
        """Answer a control call with the number of replicas that have the whole log, once they suffice."""
    def set_disk_path(self, path: str) -> None:
        """Of the persistence region, which need not exist yet."""
    def limit_held(self, timeouts_ms: tuple[int, int], limit: int) -> None:
        """See `Progress` in engine/worker/src/serving/held.rs."""

    def set_acks(self, acks: Acks, shard: int) -> None:
        """Until then, a reply that needs replicas fails at once."""

    def set_doorbell(self, fd: int) -> None:
        """The worker's doorbell, which is in the epoll of `serve`. Until then, `serve` returns when it begins to hold replies.

        `serve` reports a ring only while replies may wait for the disk.
        """

    def set_claim_bell(self, fd: int) -> None:
        """`serve` handles the rings of this socket of `join_board` itself. It must be in the epoll."""
    def set_tailer_path(self, before: str, after: str) -> None:
        """What precedes and follows a tailer's name in the path of its doorbell."""

    def wake_tailers(self, owner: Owner) -> None:
        """After a write outside of `serve`."""

    def release(self, owner: Owner, disk_trouble: str) -> None:
        """Answer the held replies that are due. See `Progress` in engine/worker/src/serving/held.rs."""

    def take_outbox(self) -> list[list[bytes]]:
        """Replies that the caller has to send by its ZeroMQ socket."""

    def serve(
        self, owner: Owner, mode: int, epoll_fd: int, wait_ms: int
    ) -> tuple[list[tuple[int, bytes, Any]], int, list[int]]:
        """Execute what has come: admitted batches without unknown options or FUNCTION; all else is passed on.
        The owner ticks meanwhile, unless the shard is locked.

        `mode`: LINES_ANSWER;
        LINES_PASS: everything is passed on, but for transactions of other workers; LINES_HELD: these are told to ask again. When nothing comes it
        waits for whatever the epoll tells, up to `wait_ms`, and 20 ms if it has answered something. It returns after half a millisecond of work.
        It wakes the log's tailers and releases held replies by itself; while any is held, it waits for 20 ms at most.
        Without `stays_until`, a wait of more than 100 ms ends before its first request is served, so that the caller can renew `mode`.

        Returns (frames passed on, each with its line's number; how many were answered; descriptors of the epoll that were heard and are none of a line).
        """

SENDER_BITS: Final[int]
"""The bits of a request id that tell the senders of a shared line apart."""

def sender_of(line: int, request: int) -> tuple[int, int]:
    """Frames with the same sender take effect in order."""

def allow_suspension(owner: Owner, can_borrow: bool) -> None:
    """From now on, `Lines` suspends a batch that has to wait for room."""

def note_failed_borrow(owner: Owner, refusal: str, pause_ms: int) -> None:
    """The reason for OOM errors. For `pause_ms`, small writes are refused without being suspended."""

def spare_keys(owner: Owner, token: int, keys: list[bytes], duration_ms: int) -> None:
    """Evict none of these keys for `duration_ms`, or until the next call with this token."""

def take_asked_shortage(owner: Owner) -> tuple[int, int]:
    """As `Suspended.limits`, of the shard's part in another worker's recent transaction."""

@final
class Suspended:
    """A batch that has stopped before a unit which lacks memory."""

    def __len__(self) -> int:
        """The bytes that it holds."""
    @property
    def position(self) -> int:
        """How many commands have their results."""
    @property
    def limits(self) -> tuple[int, int]:
        """The limit that the unit needs (0: `evict` makes room), and that with which it evicts nothing. Both are 0 if this shard lacks nothing."""
    @property
    def shards(self) -> list[int]:
        """Other shards, one of which has refused the unit."""
    @property
    def keys(self) -> dict[int, list[bytes]]:
        """The keys that the unit declares, by shard."""
    @property
    def is_large(self) -> bool:
        """Whether it ignores the pause of `note_failed_borrow`."""
    @property
    def obstacle(self) -> tuple[int | None, str | None] | None:
        """What it waits for instead of memory: a shard and its lagging tailer. Without a tailer it is a claim, and the shard has held one for long."""
    def evict(self, owner: Owner, budget_us: int) -> bool | None:
        """One slice. None if there is more to do; else whether the unit has room now."""

@final
class Owner:
    """The single writer of one shard: executes command batches, expires, evicts, appends to the log.

    Not thread-safe by design: one worker process, one thread. It keeps the descriptors' mappings, not the descriptors.
    """

    @staticmethod
    def create(
        data_fd: int,
        hints_fd: int,
        log_fd: int,
        *,
        memory_bytes: int,
        shard: int = 0,
        shards: int = 1,
        is_spread: bool = False,
        log_bytes: int = ...,
        policy: str = "noeviction",
        capacity_bytes: int | None = None,
        short_headers: bool = True,
    ) -> Owner:
        """Format three empty shared memory objects (any size; they are resized) and own them.

        `capacity_bytes` (default 4 x memory_bytes, at least 64 MiB) bounds what `memory_bytes` can be changed to live; it is address space, not memory.
        `short_headers=False` is for tests: until the next `attach`, the region is written as by layout 1.
        Raises `NoSpace`, `EngineError`.
        """

    @staticmethod
    def attach(data_fd: int, hints_fd: int, log_fd: int, commit_prepared: bool = False) -> Owner:
        """Own regions that a former owner left, cleanly or not: repairs them, redoes what the log has and the
        data has not; commits or forgets what it had prepared for a transaction that another shard decides (`Decisions`). Raises `LayoutMismatch`, `EngineError`. See `recovery`.
        """

    @property
    def recovery(self) -> dict[str, Any]:
        """What `create`/`attach` did: created, clean, keys, repaired_buckets, redone_records, duration_us."""
    @property
    def has_databases(self) -> bool:
        """Whether other databases than 0 may have keys."""
    @property
    def generation(self) -> int:
        """How many owners this region has had."""
    def execute(self, payload: bytes, flags: int = 0) -> bytes:
        """Run a batch: msgpack array of commands `[name, arg, ...]` -> msgpack array of as many results.

        Arguments are bin, str, int or float. Results: nil, int, bin (data), str (a status such as "OK"), arrays of these, and
        ext type 1 whose data is msgpack `[code, message]` for a failed command. A malformed payload raises `EngineError` and changes nothing.
        """
    def command(self, *args: bytes | str | int | float) -> Any:
        """Run one command and return its result as Python objects (a status is a `str`). Raises `CommandError`."""
    def begin_group(self, is_part: bool = False) -> None:
        """Open a group: what `command` writes from now on is one atomic record of the log when the group is committed, and seen by nobody else
        before. Raises `EngineError` if one is open. Neither `execute` with FLAG_TRANSACTION nor `tick` nor `apply` may come before it is closed.
        `is_part`: of a transaction that others carry out over several shards: commands do not reach beyond this one."""
    def prepare(self, payload: bytes, token: int, decider: int, flags: int = 0) -> bytes:
        """As `execute` of a transaction that is not committed but prepared: committing it cannot be refused any more, and survives the owner. `token` names
        it, not 0; `decider` is the shard that decides. If the batch is refused as a whole all results say so and `prepared` is 0. Nothing but
        `commit_prepared` and `abandon_prepared` may come next."""
    def prepare_group(self, token: int, decider: int, moment: int = 0, shards: Sequence[int] = ()) -> None:
        """Prepare the open group. Raises `CommandError` (then nothing of it was done). `moment`: a stamp above all that these `shards` have given; readers of the
        logs keep the parts together by it then."""
    @property
    def prepared(self) -> int:
        """Token of the prepared group; 0 = there is none."""
    def commit_prepared(self, shards: Sequence[int] = ()) -> None:
        """Make the prepared group real. Its decider does so for these other shards as well, which learn it by `Decisions`."""
    def abandon_prepared(self) -> None:
        """Forget the prepared group."""
    def tick(self, budget_us: int = 1000) -> bool:
        """Heartbeat and a slice of housekeeping: reclaim expired entries, age marks, step compaction.
        Call it between batches and at least every 100 ms. True if there is more to do at once."""
    def configure(self, **options: Any) -> None:
        """Change live: memory_bytes, policy, samples (1..=64), lfu_log_factor, lfu_decay_ms, epoch, `slow_us` (threshold of the slow log; 0: everything, -1: nothing), `slow_entries`, `spike_ms`, and what replication needs, all kept in the region:

        `replica` (bool): commands flagged `write` are answered READONLY; the shard neither expires nor evicts by itself, and `apply` may go beyond
        memory_bytes. `node` (0..511): own number among several writers; 0, the only writer, remembers no deletions. `tombstone_life_ms` (1 ms to
        30 days, default 1 h): how long deletions are remembered with a node other than 0.

        Not kept in the region: `hash_compact_entries`, `hash_compact_bytes`, and the same for list, set and zset: up to here a collection is one compact
        entry (0 to 65536 elements; 0 to 65522 bytes of each field, value or member). A collection changes its form with its next write, and large ones
        stay large. Raises `EngineError`.
        """
    @property
    def memory(self) -> tuple[int, int, int]:
        """Bytes in use, the limit in force, and the share (`memory_bytes`). A new share scales the limit."""
    def set_limit(self, limit_bytes: int) -> None:
        """Change the limit in force, within the region's capacity. The region keeps it."""
    def join_pool(self, peers: Any) -> None:
        """Draw free memory, and trim the limit at each tick. `peers` has `is_stopped(shard)`, and `open_data(shard)`, which gives a descriptor away."""
    def try_draw(self, more_bytes: int) -> bool:
        """Whether so many more bytes fit into the limit, after a draw if the pool has them."""
    def awaits_pages(self) -> bool:
        """Whether refused writes should go on waiting for the free pages of other shards."""
    def reserve_limit(self, limit_bytes: int) -> None:
        """Keep other shards from drawing the memory for this limit, for a few seconds. 0 ends the reservation."""
    def raise_limit(self, limit_bytes: int) -> None:
        """As `set_limit`, but a member of the pool takes only what no other shard claims."""
    def lower_limit(self, limit_bytes: int, victim_bytes_max: int, is_forced: bool) -> None:
        """Have the next ticks lower the limit, evicting keys below `victim_bytes_max`. Unless forced, it stops at the memory in use."""
    def signal_shortage(self, eventfd: int) -> None:
        """Have ticks write to this descriptor each time the free memory halves, from 1/4 of the limit to 1/32."""
    def finish_sweep(self) -> None:
        """Finish the FLUSHALL, FLUSHDB or SWAPDB of a killed owner. `set_cluster` does that too, when the slots are known."""
    def set_caches(self, fd: int) -> None:
        """Follow the caches region from now on. Raises OSError."""
    def await_permit_holders(self) -> None:
        """For 2 s, grant permits only to holders that reclaim them."""
    def set_cluster(self, fd: int | None) -> None:
        """Obey the primary lease and the served slots in this cluster region; None: the shard is in no cluster.
        A unit with a key of a slot that is not served gets WRONGSET."""
    def barrier(self, slots: bytes) -> None:
        """From now on the log gets no write in these slots. Raises `CommandError`: WRONGSET if one is served."""
    def import_records(self, records: bytes, slots: bytes) -> int:
        """As `apply`, on a primary, of the records in these unserved slots. It evicts nothing.
        Raises `CommandError`: WRONGSET, UNAVAILABLE, OOM, NOSPACE, ERR."""
    def drop_slots(self, slots: bytes, budget_us: int) -> bool:
        """Delete some entries of these unserved slots; True when none is left. Raises `CommandError`."""
    @property
    def is_replica(self) -> bool: ...
    @property
    def import_lock(self) -> int:
        """The token of the import that has locked the shard; 0: none."""
    def set_import_lock(self, token: int) -> None:
        """While the token is not 0, the shard neither expires nor evicts. It is kept in the region."""
    def follow_syncs(self, region: Acks) -> None:
        """While the replication region says that a sync runs, reads of several entries get LOADING."""
    def raise_stamp(self, stamp: int) -> None:
        """Give only larger stamps from now on."""
    def set_primary(self, address: str) -> None:
        """Where a refused write is sent: text of up to 256 bytes for the READONLY error. Not kept in the region."""
    def set_slots(self, bitmap: bytes | None) -> None:
        """Own only the slots whose bit is set (2048 bytes, slot s is bit s%8 of byte s//8); None owns all.
        A command on another slot is answered with the error code MOVED. FLUSHALL concerns these slots only."""
    def set_peers(
        self, shard: int, slots: bytes, frame_bytes_max: int, open: Callable[[int], tuple[int, int] | None], is_stopped: Callable[[int], bool] | None = None,
        open_log: Callable[[int], int] | None = None,
    ) -> None:
        """Carry out commands whose keys lie in several shards, if this one is the lowest of them. `slots`: as in the directory. `open(shard)` gives the
        descriptors of a new line to another worker, memory and bell, or None. `is_stopped(shard)`: whether that worker's process is stopped.
        `open_log(shard)`: a new descriptor of its write log, for back-pressure. `open.open_data(shard)` and `open.open_hints(shard)`
        give descriptors of its other regions away."""
    def execute_for(self, payload: bytes, flags: int, line: int, ticket: int) -> bytes | int:
        """For tests: as `execute`; leases that it gets end with `line` (0: none). With a `ticket` other than 0 its only command may wait.

        Then the result is a number: the ticket of the same holder whose place it has taken, or 0.
        """
    def next_waiter(self) -> int | None:
        """A ticket whose batch is to be executed again now."""
    def end_wait(self, ticket: int) -> None:
        """The ticket's batch has been answered or refused."""
    def end_line(self, line: int) -> None:
        """For tests: what `Lines` does to leases and waiters when a line ends."""
    def fix_time(self, unix_us: int) -> None:
        """For tests: stop the clock of stamps and TTLs at this time, for readers too."""
    def advance_leases(self, ms: int) -> None:
        """For tests: move the clock of leases and waiters forward."""
    @property
    def leases(self) -> int:
        """Load leases, permits and remembered failures."""
    def apply_together(self, parts: list[tuple[int, bytes]], stamp: int) -> bool | None:
        """On shard 0 of a replica: apply an atomic step of `RecordSplitter.merge` as one transaction.

        Unless the result is True, nothing is done. None: a shard is busy, so try again. False: the parts have to be applied separately.
        Raises `NoRoom` if a shard's region cannot hold its part."""
    def apply(self, records: bytes, *, is_logged: bool = True) -> int:
        """Apply log records as `LogTailer.poll` returns them; each only if its (stamp, node) is larger than the entry's. Returns how many took effect.

        Those go to this shard's own log too, with the stamp and node they came with. A group takes effect as a group (record by record if the own log's
        ring is too small for it). Raises `EngineError` on a corrupt record, a `set_ref`, a call that ends inside a group, and when there is no memory
        (the message names OutOfMemory or NoSpace; the latter is a `NoSpace`): whole groups before it are applied, nothing after it is.

        Without `is_logged` the log gets a gap instead, and must have no readers. After a kill in such a call the region is of use only if
        no record replaced an entry. The call releases the GIL; one thread at a time may use an owner."""
    def reserve(self, keys: int, budget_us: int = ...) -> bool:
        """Grow the index for so many entries in all, for about `budget_us` (default: until done). False: call again.

        The index takes at most an eighth of the memory limit that way. Unused buckets go again when memory is short, at `end_load`,
        and when hardly any entries have arrived for a minute."""
    def begin_load(self, limit_bytes_max: int = 0) -> None:
        """Until `end_load`, `apply` gets the shard's data from disk. It evicts whole collections, and logs no eviction.

        Below `limit_bytes_max`, it refuses a record rather than drop the only collection that has no root yet."""
    def shed_pages(self) -> None:
        """During a load: return free pages to the system if there are many. No key expires or is evicted."""
    def end_load(self) -> bool:
        """Evicts down to the limit. False if all records have to be applied once more. The shard is empty then."""
    def enlarge_for_peers(self) -> None:
        """Make the collections large that are compact only by their total size, unless that was done before. Raises NoRoom."""
    def unmark_stale(self, cursor: int, budget_us: int) -> int:
        """Clear the marks of `mark_stale`, with a cursor as there."""
    def mark_seen(self, cursor: int, slots: bytes, seen: Sequence[Sequence[int]], budget_us: int) -> int:
        """As `mark_stale`, at an active-active peer: only entries within these spans of node, first and last Unix ms."""
    def sweep_seen(self, cursor: int, slots: bytes, seen: Sequence[Sequence[int]], budget_us: int) -> tuple[int, int]:
        """As `sweep_stale`, after `mark_seen`. Other peers ignore these deletions."""
    def delete_by_pattern(self, record: bytes, cursor: int, budget_us: int) -> int:
        """One step of a record from `pattern_deletions`. Returns the next cursor, which is 0 at the end."""
    def apply_unseen(self, records: bytes, seen: Sequence[Sequence[int]]) -> int:
        """As `apply`, but a write within these spans does not create its key."""
    def set_catching_up(self, is_catching_up: bool) -> None:
        """While it is set, lock-free readers leave all reads to the worker."""
    def mark_stale(self, cursor: int, slots: bytes | None, budget_us: int) -> int:
        """Mark the entries of these slots (None: all) as not confirmed, for about `budget_us`. Begin with cursor 0 and go on with what is
        returned until that is 0. Entries written meanwhile are not marked. A marked entry is served as ever, loses against any set or delete that
        is applied, and is unmarked by a set with its own stamp, node, value and deadline."""
    def sweep_stale(self, cursor: int, slots: bytes | None, budget_us: int) -> tuple[int, int]:
        """Delete what is still marked, likewise in slices: (next cursor, how many were deleted). Each is an ordinary `delete` in the log, with a new
        stamp; it leaves no tombstone."""
    @property
    def log_position(self) -> int:
        """Position behind the last record of the log: `stats()["log_head"]`, cheaply."""
    @property
    def last_stamp(self) -> int:
        """The largest stamp given or seen here."""
    def ticks_ms(self) -> list[int]:
        """For each mark, the earliest time of such an entry's last use (0: not known). Empty if the policy's marks tell no time."""
    def collection_keys(self, ids: list[int], slots: list[int], max_bytes: int) -> list[bytes | None] | None:
        """The keys of these large collections, as many as fit. None during the walk after a start."""
    def collection_size(self, id: int, slot: int) -> tuple[int, int] | None:
        """Bytes and elements of a large collection."""
    def enable_huge_pages(self) -> None:
        """Start the thread that makes huge pages of a large shard. The process must not fork afterwards."""
    def stats(self, counts_clients: bool = False) -> dict[str, Any]:
        """Counters and gauges of the shard, see docs/reference/metrics.md."""
    def waited(self, ns: int) -> None:
        """The caller has waited for work: this time does not count as `busy_ns`."""
    def slow_log(self, clear: bool = False) -> list[tuple[int, int, int, int, list[bytes]]]:
        """The latest slow commands, the newest last: end (unix us, another for each), execution time (us), request id, place in the message, words. `clear`: forget them."""
    def spikes(self) -> dict[str, tuple[int, list[tuple[int, int]]]]:
        """Commands that took `spike_ms`, by event (`command`, `fast-command`): the most ms of all, and of each second (unix) in which there was one, the latest 160."""
    def note_spike(self, ns: int) -> None:
        """The same for a command that somebody else has carried out."""
    def forget_spikes(self, event: str) -> None: ...
    def received(self, messages: int, refused: int) -> None:
        """So many messages have come, and were refused as a whole, since this was called last: they count in `stats`."""
    def waiting_tailers(self) -> list[str]:
        """Names of the tailers that sleep (`LogTailer.prepare_wait` said True) and may have something to read now: wake them. Call it after each
        batch, and once after `attach`. Each name comes once per sleep; costs a fence and a load when nobody sleeps."""
    def latencies(self) -> dict[str, dict[str, int]]:
        """Per command family: count, of this owner and those before it; p50_ns, p99_ns, p999_ns, max_ns of execution, of this one."""
    def command_calls(self) -> dict[str, tuple[int, int, int, list[int]]]:
        """What each command has done here, as `CommandCalls.called`."""
    def digest(self) -> int:
        """Order-free 64-bit digest of all live entries (key, value, stamp, node, expiry)."""
    def verify(self) -> dict[str, int]:
        """Walk everything and check that accounts add up; raises `EngineError` naming the first contradiction."""
    def retire(self) -> None:
        """Tell all readers that this region is no longer to be read (`Retired`)."""
    def close(self) -> None:
        """Mark a clean stop and unmap. Further calls raise `EngineError`."""

def retire_region(data_fd: int) -> None:
    """Mark a region whose owner is gone as retired, so that its readers map anew. Raises `LayoutMismatch` if it is not a region."""

def kept_bytes(data_fd: int, hints_fd: int) -> int:
    """The memory that `release_entries` keeps for the heads and branches of trees. The region must have no writer. Raises `EngineError`."""

def release_entries(data_fd: int, hints_fd: int, start: int, end: int) -> None:
    """Give back the memory between two places of a retired region's heap; all that begins below `end` counts as copied; views, heads and branches stay. Raises `EngineError`."""

def slow_words(command: list[Any]) -> list[bytes]:
    """A command as the slow log has it: at most 32 words of 128 bytes, keys without their database."""

def taken_bytes_max(limit_bytes: int, uses_reserve: bool = False) -> int:
    """What a shard with this limit takes from /dev/shm at most, without its log. `uses_reserve`: it cannot evict when it is full."""

def give_back(fd: int, hints_fd: int | None = None) -> None:
    """Free the memory of a region that is no longer used, also where somebody still maps it. What it says of itself stays.

    Viewed pages of a data region stay, too. Without `hints_fd`, which has the pins, its whole heap does.
    """

def local_lookups(hints_fd: int) -> tuple[int, int]:
    """Hits and misses of all processes that have mapped the shard. The caller does not become a client."""

def local_clients(hints_fd: int) -> int:
    """`clients` of `Owner.stats`, from a writable descriptor."""

def can_collapse() -> bool:
    """Whether the kernel lets workers make huge pages on any mount."""

def release_blocker(hints_fd: int) -> tuple[str, int, int] | None:
    """What keeps the shard's free memory from going back to the system, a pid (0: unknown), and for how many ms.

    The reasons are "lookup", "unlocked reader" and "no barrier".
    """

def default_capacity_bytes(memory_bytes: int) -> int:
    """Of `Owner.create`."""

def region_info(data_fd: int) -> dict[str, Any]:
    """Header of a data region without owning it: layout_version, shard, shards, generation, owner_pid, heartbeat_ms, state, keys, memory_bytes, ...,
    and the counters that the owner has written there (docs/reference/metrics.md), which is within 100 ms while it lives. Raises `LayoutMismatch`."""

@final
class Reader:
    """Lock-free, read-only view of all shards of one instance on this host. Thread-safe; survives fork."""

    def __init__(self, shards: Iterable[tuple[int, int]], slots: bytes, decode: bool = False, cluster_fd: int | None = None, caches_fd: int | None = None) -> None:
        """`shards`: (data_fd, hints_fd) of shard 0, 1, ..., each mapped before the next is taken; `slots`: 16384 little-endian uint16, slot -> shard.
        `decode`: values come back as `str` (UTF-8, strict) instead of `bytes`. The descriptors may be closed afterwards.
        `cluster_fd`: the node's cluster region; a read in a slot that the node does not serve raises `Busy`.
        `caches_fd`: the caches region, which a `Fetcher` and the next three methods use."""
    def hides(self, key: bytes, stamp: int | None, tags: Sequence[bytes], /) -> bool:
        """Whether a dropped write concerns this version of a value, or one of its tags. None: the version that the key has now."""
    def generation(self, tag: bytes, /) -> tuple[bytes | None, int]:
        """The value of a tag and its PTTL, which count as no read. None and 0 if the worker has to be asked."""
    def is_marked(self, key: bytes, stamp: int, /) -> bool:
        """Whether a write of the key was dropped at or after this stamp, and is still marked."""
    def count(self, key: bytes, hits: int, misses: int, /) -> None:
        """Add to the statistics of the key's shard."""
    def count_function(self, row: bytes, counts: Sequence[int], /) -> None:
        """Add to a row of the table of functions. The counts are as in `function_rows`."""
    def get(self, key: bytes | str | int, /) -> Any:
        """Value or None. Raises `Busy`, `Retired`, `CommandError` (WRONGTYPE)."""
    def mget(self, keys: Sequence[bytes | str | int], /) -> list[Any]:
        """Values in order, None for a missing key."""
    def __getitem__(self, key: bytes | str | int, /) -> Any:
        """The same as `get`."""
    def hget(self, key: bytes | str | int, field: bytes | str | int, /) -> Any:
        """A hash's field or None. Raises `Busy`, `Retired`, `CommandError` (WRONGTYPE)."""
    def sismember(self, key: bytes | str | int, member: bytes | str | int, /) -> int:
        """1 if it is a member of the set, else 0. Raises as `hget`."""
    def zscore(self, key: bytes | str | int, member: bytes | str | int, /) -> float | None:
        """A member's score or None. Raises as `hget`."""
    def get_stamped(self, key: bytes | str | int, /) -> tuple[Any, int] | None:
        """(value, stamp) of one consistent entry."""
    def command(self, *args: bytes | str | int | float) -> Any:
        """Run any command flagged `local` and return its result as `Owner.command` does. Several keys may lie in several shards where the table splits
        the command, else they must share a slot: `CommandError` (CROSSSLOT)."""
    is_full: bool
    """Whether all shards are over their memory limits, and have nothing to evict."""
    has_databases: bool
    """Whether other databases than 0 may have keys; these are passed over by `scan` and KEYS unless the pattern begins with their prefix."""
    def scan(self, shard: int, cursor: int, match: bytes | None, count: int, kind: str | None) -> tuple[int, list[bytes]]:
        """One SCAN step over one shard; the next cursor is 0 when the shard is done."""
    def slot_digests(self, shard: int, now_ms: int, keys_only: bool = False) -> bytes:
        """16384 little-endian uint64: per slot the sum of its entries' digests (key, value, stamp, node, deadline, kind), so that two hosts can compare
        whatever their numbers of shards; digests of several shards add up, modulo 2**64. Tombstones and entries whose deadline is not
        after `now_ms` are left out, with `keys_only` also the subkeys of large collections. Exact only if nothing is written meanwhile. Raises `Busy`, `Retired`. Other threads run meanwhile."""
    def large_keys(self, shard: int, cursor: int, count: int) -> tuple[int, list[tuple[bytes, str]]]:
        """The next cursor (0 at the end), and key and type of about `count` large collections. Raises `Busy`, `Retired`."""
    def slot_entries(
        self, shard: int, slots: bytes, now_ms: int, max_entries: int, keys_only: bool = False
    ) -> list[tuple[bytes, int, int, int]]:
        """(key, stamp, node, digest) of the entries that `slot_digests` sums up in the slots whose bits are set (a bitmap as for `Owner.set_slots`), in no
        order. Raises `EngineError` if there are more than `max_entries`, `Busy`, `Retired`. Other threads run meanwhile."""
    def applied_position(self, shard: int) -> int:
        """Later reads see the effects of all records below this position of the shard's log."""
    def prepared(self, shard: int) -> int:
        """Token of the group that the shard's owner has prepared, also if it is dead; 0: there is none, and what there was is in the log or forgotten."""
    def shard_info(self, shard: int) -> dict[str, Any]:
        """As `region_info`."""

SURVEY_STRETCHES: int

@final
class Survey:
    """Sums of memory by pattern of key. It marks no key as used."""

    def __init__(self, reader: Reader, globs: list[bytes], largest: int) -> None: ...
    def begin_shard(self, shard: int, step: int) -> None:
        """Find the largest collections, which are counted exactly although only one in `step` entries is sampled."""
    def begin_stretch(self, stretch: int, ticks_ms: list[int]) -> None: ...
    def walk(self, shard: int, first: int, last: int) -> tuple[int | None, list[tuple[int, int]]]:
        """Count a slice of a stretch. Returns where to go on, and (slot, id) of collections to `name`. Raises Busy, Retired."""
    def name(self, shard: int, ids: list[tuple[int, int]], keys: list[bytes | None]) -> None: ...
    def give_up(self) -> None:
        """Count the collections that were not named as unnamed."""
    def take_collections(self, most: int) -> list[tuple[tuple[int, int], bytes, str, int]]:
        """(Slot, id), key, type and counted bytes of the largest collections since the last call."""
    def finish(self) -> dict[str, Any]: ...

def attached_clients(hints_fd: int) -> list[tuple[int, int, int, int]]:
    """Of each living reader of a shard: pid, pid namespace (0: not known), unix ms of its attach, and reads since."""

@final
class Decisions:
    """What one shard has decided about transactions over several shards, read from its data region."""

    def __init__(self, data_fd: int) -> None:
        """Raises `EngineError` if it is no data region of this layout."""
    @property
    def prepared(self) -> tuple[int, int]:
        """Token and decider of the group that the shard's owner has prepared, also if it is dead; (0, 0) or (0, decider) if there is none."""
    def outcome(self, token: int, shard: int) -> bool | None:
        """Asked of the decider: whether it committed the transaction for that other shard; None: it has not decided yet. It remembers the
        last transaction of each shard."""
    def final_outcome(self, token: int, shard: int, log_fd: int) -> bool:
        """Asked of a decider without an owner: the outcome that its successor will find. The caller holds the region's lock."""

@final
class Batches:
    """Commands that wait to be sent to the workers of one or more replica sets."""

    def __new__(cls, set_of: bytes, sets: list[tuple[bytes, int]], frame_bytes: int) -> Batches:
        """`set_of`: a slot table of indexes into `sets`, which has each set's slot table and shard count."""
    @property
    def is_full(self) -> bool: ...
    def add(self, commands: list[list[bytes]]) -> bool:
        """Add an atomic unit with its keys as they are stored. False if it spans sets. Raises CommandError."""
    def take_wave(self) -> list[tuple[int, int, int, int, bytes]]:
        """Set, shard, slot, flags and payload of frames that may be in flight together; empty at the end."""

@final
class CommandStream:
    """The replication stream of a Redis primary."""

    def __new__(
        cls, offset: int, database: int, ignored: list[bytes], rewritten: dict[bytes, list[bytes]]
    ) -> CommandStream:
        """`rewritten`: commands that `read` returns if they have one of these arguments."""
    @property
    def offset(self) -> int:
        """The replication offset after the last unit that was read."""
    @property
    def database(self) -> int: ...
    @property
    def pending(self) -> int:
        """Bytes that were pushed and not read yet."""
    def push(self, data: bytes) -> None: ...
    def read(self, batches: Batches | None, until: int) -> list[tuple[int, list[bytes]]] | None:
        """Add commands and transactions to `batches` up to the offset `until`. Raises EngineError.

        Returns None at that offset or at the end of the data, an empty list if `batches` is full, or else a unit
        that the caller has to apply: commands with their databases. Without `batches` it returns all units.
        """

def has_error(reply: bytes) -> bool:
    """Whether any result in the reply to a batch is an error."""

@final
class DumpFile:
    """A dump file of Redis or Valkey, read piece by piece."""

    def __init__(self) -> None: ...
    def feed(self, more: bytes) -> None:
        """More of the file; empty: that was all."""
    def next(self) -> tuple[str, int, bytes, bytes | None, int] | None:
        """Type, database, key, payload of DUMP and deadline (unix ms, 0: none) of the next key; None: feed more, or it `is_done`. The payload is None if the
        type is `array` or a module's; that of a `library` of functions is its text. Raises `EngineError` with `offset`."""
    @property
    def is_done(self) -> bool: ...
    @property
    def aof_role(self) -> str:
        """`aof-base` in a multi-part AOF, `aof-preamble` in a single-file AOF, else empty. Known from the first key on."""
    def rest(self) -> tuple[int, bytes]:
        """The file offset up to which the input is parsed, and the bytes that were fed beyond it."""

def read_libraries(payload: bytes, max_bytes: int) -> list[bytes]:
    """What FUNCTION DUMP gave; compressed ones up to `max_bytes`. Raises `CommandError`."""

def split_dump(payload: bytes, max_elements: int, max_bytes: int) -> list[bytes]:
    """A payload of DUMP as several of about this size, for RESTORE and then RESTORE ... APPEND. Raises `CommandError`."""

def read_dump(payload: bytes) -> tuple[str, Any, dict[str, Any] | None]:
    """Type and value of a payload of DUMP: bytes, or a list of elements: `[field, value]` or `[field, value, deadline]` of a hash, `[member, score]` of a
    sorted set, `[id, field, value, ...]` of a stream, of which a dict tells the rest. Raises `CommandError`."""

def make_dump(kind: str, value: Any, about: dict[str, Any] | None = None) -> bytes:
    """The payload of what `read_dump` gives. Raises `EngineError`, TypeError, ValueError, OverflowError."""

def crc32(data: bytes, value: int = 0) -> int:
    """As `zlib.crc32`, with the processor's carry-less multiplication."""

BLOCK_MAGIC: Final[bytes]
BLOCK_HEAD_BYTES: Final[int]

def parse_block_head(data: bytes) -> tuple[tuple[int, ...], int, int]:
    """The fields of `persistence.blocks.Head`, the stored size and the checksum. Raises `EngineError`."""

def pack_block_head(fields: tuple[int, ...], stored_bytes: int, checksum: int) -> bytes:
    """The reverse of `parse_block_head`. Raises OverflowError."""

@final
class SegmentCursor:
    """Reads the blocks of an AOF segment without the GIL. See `persistence.segments.SegmentReader`."""

    def __init__(self, fd: int, file_id: bytes, offset: int, starts: dict[int, int], wanted: dict[int, int]) -> None: ...
    def read(self, may_join: bool) -> tuple[int, tuple[int, ...], bytes] | None:
        """The offset, header fields and stored bytes of the next wanted block. Raises `OSError`, `EngineError(offset, what)`."""
    @property
    def offset(self) -> int:
        """The end of the last intact block."""
    @property
    def whole(self) -> tuple[int, int, bool, dict[int, int], int, int]:
        """The fields of `persistence.segments.Rounds`."""

@final
class WatchedLog:
    """The header of a write log, for a process that gives its worker records to apply."""

    def __init__(self, log_fd: int) -> None: ...
    def laggard(self) -> str | None:
        """The name of a pacing tailer that the next write should wait for."""

@final
class LogTailer:
    """Reader of one shard's write log."""

    def __init__(self, log_fd: int, name: str, position: int | None = None) -> None:
        """Register under `name` (up to 23 bytes). `position` None begins at the log's end, 0 at the oldest record in the ring; else a value of `position`.
        Raises `EngineError` when all tailer places are taken, `Overtaken` if `position` is gone."""
    @property
    def position(self) -> int: ...
    @property
    def lag_bytes(self) -> int: ...
    @property
    def head_seq(self) -> int:
        """Sequence number of the log's last record: advice, it may be a moment ahead of what can be read."""
    @property
    def first_position(self) -> int: ...
    @property
    def ring_bytes(self) -> int: ...
    def poll(self, max_bytes: int = 1 << 20) -> bytes:
        """Whole records (and whole groups) in order, b"" if there are none. Raises `Overtaken`; then `resume_at_oldest` or resynchronise."""
    def poll_frame(
        self, max_bytes: int = 1 << 20, reader: Reader | None = None, shard: int = 0, whole: bool = False, until: int = (1 << 64) - 1, *, joins: bool = False,
        notes_gaps: bool = False,
    ) -> LogFrame | None:
        """The next whole groups, about `max_bytes` of them and at least one; None if there is nothing new. It ends with the first that has a stamp from `until` on.

        With `joins`, everything from a dropped record on is one group. With `notes_gaps`, the frame has a record for `noted_gaps`.

        With `reader` (of the shard whose log this is) `set_ref` records become `set` records with the value. One whose entry has
        been changed or deleted since is dropped; then the frame is as long as it takes to hold all later records up to the log's end
        at that moment, among them the one that says what became of the key. Raises `Busy` (the value cannot be read just now, or the owner died before
        it applied what it published; the position is unchanged, call again), `Retired`, `Overtaken` (also for a frame of more than
        MAX_FRAME_BYTES: resynchronise). With `whole` a string that changed in part has its whole value, for receivers that know nothing else."""
    def keep_for_replicas(self, position: int | None) -> None:
        """Say from where the known replicas may still fetch, None without any. The writer frees the large groups before that."""
    def pace(self, lag_bytes_max: int) -> None:
        """Have writers wait while this tailer lags by so many bytes, or by half the ring. 0: never."""
    def prepare_wait(self) -> bool:
        """Ask to be named by `Owner.waiting_tailers` when there is something to read. True: there is nothing yet, it is safe to sleep.
        False: there is something, poll; nothing was asked. After waking for another reason: `cancel_wait`."""
    def cancel_wait(self) -> None: ...
    def resume_at_oldest(self) -> int:
        """Go on from the oldest whole record; returns how many bytes were missed."""
    def close(self) -> None: ...

@final
class LogFrame:
    """Whole groups of a log. The frames of a tailer leave no gap: each begins where the one before ended."""

    from_position: int
    to_position: int
    first_seq: int
    """Of the log's records between the two positions; dropped `set_ref` records count, so that frames are dense in sequence numbers."""
    last_seq: int
    last_stamp: int
    """The newest stamp between the two positions."""
    count: int
    """Records in `records`."""
    needs: list[tuple[int, int]]
    """(Shard, stamp): up to where that shard's log has parts of transactions of which others are in this frame. Its own shard may be among them."""
    is_torn: bool
    """A dropped value has its successor only after a FLUSHDB or SWAPDB, so a replica cannot apply the frame atomically."""
    records: bytes

def pack_frame(
    shard: int,
    epoch: int,
    history: int,
    from_position: int,
    to_position: int,
    first_seq: int,
    last_seq: int,
    last_stamp: int,
    sent_ms: int,
    records: bytes,
    uncompressed_bytes: int | None = None,
    is_marked: bool = False,
) -> bytes:
    """A frame as relays publish it (engine/shm/src/log/shipped.rs). `uncompressed_bytes`: of records that are compressed. `is_marked`: `needs_of` them is not empty."""

def log_subscriptions(shard: int, with_records: bool) -> list[bytes]:
    """The ZeroMQ subscriptions for the heartbeats of a shard's log, and perhaps for its records."""

def unpack_frame(message: bytes) -> tuple[tuple[int, int, int, int, int, int, int, int, int, bytes], int | None, bool]:
    """(The arguments of `pack_frame` up to the records, the last two). Raises `EngineError` with what is wrong; the records' own checksums are not looked at."""

def pack_acks(replica_id: str, positions: list[tuple[int, int]]) -> bytes:
    """(Shard, position) of some shards as an acknowledgement."""

def unpack_acks(data: bytes) -> tuple[str, list[tuple[int, int]]] | None:
    """The replica's id, and (shard, position) of some shards; None if it is damaged."""

class LogRecord(NamedTuple):
    seq: int
    stamp: int
    epoch: int
    node: int
    kind: str
    """`set`, `delete`, `expire_at` (new expiry only), `expired`, `evicted`, `flush`, `set_ref` (value too large for the ring), `changed` (parts of the
    key's large collection, its own value and expiry stay; or a part of the key's string, see `at`)."""
    key: bytes
    value: bytes | None
    """Of a `set`; of a string's `changed` what was written; of a `flush` the slots that it concerns: empty for all, else a bitmap as in `Owner.set_slots`. None for other kinds."""
    expiry_ms: int
    """0 = none"""
    more: bool
    """More records of the same atomic group follow."""
    type: str
    """Kind of a `set`'s value: `string`, `hash`, `list`, `set`, `zset`; `part` for a part of a large collection. `string` where there is no value;
    of a `changed` the collection's kind."""
    event: str
    """What the change is called in messages about keys: a name of `shm/src/events.rs`, or empty."""
    created: bool
    """Whether a `set` or `set_ref` made the key. Of a record that was shipped it says so of the host that wrote it."""
    at: int | None = None
    """Of a string's `changed`: where `value` begins in it, behind zeros if it was shorter."""

def decode_records(records: bytes) -> list[LogRecord]:
    """Decode and checksum what `LogTailer.poll` returned. Raises `EngineError` with the offset of a corrupt record."""

@final
class WatchedKeys:
    def add(self, key: bytes) -> None: ...
    def discard(self, key: bytes) -> None: ...
    def changes(self, tailer: LogTailer) -> list[tuple[bytes, int]] | None:
        """Read the log to its end: each change of a watched key, with the unix ms until which the value stays. None after a flush."""

@final
class Summaries:
    """The statistics that workers store in the headers of their logs."""

    def add_shard(self, log_fd: int) -> None: ...
    def total(self, reader: Reader) -> dict[str, Any] | None:
        """A part of the control call `stats`, for all shards together. None unless every current worker has stored its own."""

def bytes_up_to_stamp(records: bytes, stamp: int) -> int:
    """The length of the first groups, up to one with a larger stamp."""

def noted_gaps(records: bytes) -> list[tuple[int, int]]:
    """The pairs of stamps between which these records of the AOF lack a value that was overwritten before the keeper read it."""

def join_groups(records: bytes) -> bytes:
    """These checked records as one group. A flush or a sweep still ends a group."""

def bytes_up_to_seq(records: bytes, seq: int) -> int:
    """The length of the first records, up to one with a larger sequence number."""

def needs_of(records: bytes) -> list[tuple[int, int]]:
    """`LogFrame.needs` of records from another host. Raises as `decode_records`."""

@final
class StreamFrame:
    """What one call of a `ShardStream` has read."""

    records: bytes
    """Entries (sequence number 0; also tombstones and expired keys) and log records, to be applied in this order. It may be empty."""
    keys: int
    """Keys among the entries, without subkeys."""
    last_stamp: int
    """The largest stamp in the log that was read; 0 without any."""
    position: int
    """The frames so far have the log up to here."""
    head: int
    """The end of the log. Entries may include writes up to there."""
    is_walked: bool
    """Whether the frames so far are the shard's state at `position`."""
    permille: int
    """How much of the shard has been read."""
    next_value_bytes: int
    """The size of a large value that was left for the next frame; else 0."""

@final
class ShardStream:
    """A copy of a shard, taken without its worker and without the GIL (`engine/shm/src/stream.rs`). For one thread at a time, like its tailer."""

    def __new__(
        cls,
        reader: Reader,
        shard: int,
        tailer: LogTailer | None = None,
        *,
        slots: bytes | None = None,
        filters_log: bool = False,
        flushes: bool = False,
        within: tuple[int, int] | None = None,
        libraries: tuple[Path, Path] | None = None,
        skips_trees: bool = False,
    ) -> ShardStream:
        """Without a `tailer` there are only entries: each that exists throughout, at least once, except a member of a large
        sorted set whose score changes meanwhile.

        `slots`: a bitmap that selects the entries, and with `filters_log` the log's records too.
        `libraries`: shard 0 begins with the function libraries of these files, as in `set_library_files`.
        `flushes`: begin with the flushes that a shard with several writers remembers.
        `within`: of a region that is no longer written to, retired or not, the entries and leaves that begin between two places of its heap.
        `skips_trees`: leave out the elements of large collections."""
    def read(self, max_bytes: int, whole: bool = False) -> StreamFrame:
        """The next records, about `max_bytes`; after the walk only the log. `whole`: as for `LogTailer.poll_frame`.

        A bucket, a value and a transaction are never split. Raises `Busy` (call again), `Overtaken`, `Retired`."""
    def read_log(self, max_bytes: int, whole: bool = False) -> StreamFrame:
        """As `read`, but only the log. It keeps the ring from overrunning a stream that pauses."""

def slice_checksum(data: bytes | memoryview) -> int:
    """CRC-32C of a large buffer, without the GIL."""

def dropped_slots(records: bytes) -> bytes | None:
    """A bitmap of the slots that a slot move empties with these records, if any. Checksums are not verified."""

def limit_replies(bytes_max: int) -> None:
    """For this process: a reply fails as soon as it exceeds this size. Open channels to workers keep their limit."""

RESP_SOCKET_BYTES_MAX: int
"""The kernel may take so much of a reply at once, so a reply may exceed `--resp-output` by as much."""

LOG_RUNNING_AT: int
"""Where a log's header has the id of the request that its worker is executing."""

def pattern_deletions(records: bytes | memoryview) -> list[bytes]:
    """The records that PEERDEL, FLUSHDB and SWAPDB log for other peers. The buffer must not change meanwhile."""

class RecordSplitter:
    """Divides log records among the receiver's shards."""

    def __init__(self, slots: bytes, shards: int) -> None:
        """`slots`: 16384 little-endian uint16, slot -> shard. Raises `EngineError` if it names a shard that is not among `shards`."""

    def split(self, records: bytes, drop_node: int = 0) -> list[bytes]:
        """One `bytes` for each shard, order kept.

        A group becomes one group in each shard that has a part of it. A flush goes to each shard that owns one of its slots. Records of node
        `drop_node` are left out, if it is not 0. Raises `EngineError` with the offset of a corrupt record, or of the end of records that end within a
        group. Without a node, records that all belong to one shard are returned as they are, checked. Other threads run meanwhile."""
    def split_noting(self, records: bytes, drop_node: int = 0, seen: Sequence[Sequence[int]] = ()) -> tuple[list[bytes], bool]:
        """As `split`, and whether a group has a part in several shards.

        With a node, it also leaves out the writes within `seen` that the sender has got in a full sync."""
    def merge(self, frames: list[tuple[int, bytes]], repeated: int) -> list[tuple[int | None, list[tuple[int, bytes]]]]:
        """The steps in which a replica applies these pairs of a log's number and its checked records (engine/shm/src/log/merge.rs).

        A step has pairs of a shard and its records. It begins with its largest stamp if it must be atomic, else with None. Records up to the
        stamp `repeated` become one step."""
    def steps(self, records: bytes | memoryview, head: bytes, max_bytes: int) -> tuple[list[tuple[int, bytes]], bytes | None]:
        """As `split`, as calls for the workers: pairs of a shard and of `head` followed by a msgpack `bin` of records. Also `dropped_slots`.

        A call has at most `max_bytes` of records, or one larger group. Records that all belong to one shard are checked only by its worker."""

# --- values of shmcache.Cache -----------------------------------------------------------------------
VALUE_BYTES: Final[int]
VALUE_TEXT: Final[int]
VALUE_MSGPACK: Final[int]
VALUE_ARRAY: Final[int]
VALUE_ARROW: Final[int]
VALUE_PICKLE: Final[int]
MAX_ENVELOPE_BYTES: Final[int]
MAX_DIMENSIONS: Final[int]

TIME_CODE: Final[int]
DATETIME_CODE: Final[int]
TUPLE_CODE: Final[int]

HUGE_BUFFER_BYTES: Final[int]
"""From this size on, a buffer gets huge pages, and a payload is sent without a further copy."""
ARRAY_CODE: Final[int]

def join_buffers(parts: Sequence[Any]) -> bytes:
    """As `b"".join`, in huge pages. The parts are contiguous buffers of unsigned bytes."""

def checksum_buffers(parts: Sequence[Any]) -> int:
    """The CRC-32C of such parts. It releases the GIL only if all are read-only."""

@final
class ValueUnpacker:
    """The reverse of `pack_value`."""

    def __init__(self, makers: dict[int, Callable[..., Any]], other: Callable[[bytes], Any]) -> None:
        """`makers` take the fields of each code; those of times and datetimes take the arguments of their pickles.
        `other` takes the msgpack of an extension or of text that is no UTF-8, or all data if they start with 0xc1.
        """
    def __call__(self, data: bytes, at: int = 0, /) -> Any:
        """The value in `data[at:]`. Raises ValueError, or what a callback raises."""

@final
class Signer:
    """Signs pickles with the first secret, and accepts all of them. `head` is an envelope that ends with a seal."""

    def __init__(self, secrets: Sequence[bytes], long_hmac: Callable[[bytes, bytes, Any, int], bytes]) -> None:
        """`long_hmac(secret, start, payload, len(head))` hashes each payload that is not a short buffer."""
    def seal(self, name: bytes, head: bytes, payload: bytes | list[Any]) -> bytes: ...
    def is_sealed(self, name: bytes, head: bytes, payload: memoryview | ValueFile) -> bool:
        """Compares in constant time. A file has the whole value."""

@final
class Receipt:
    """Identifies one version of a value in shared memory."""

    def count_sweep(self) -> int:
        """The number of these calls since the last hit."""
    def is_valid(self) -> bool:
        """Whether the key has this version, it is fresh, and its tags stand. This is no use of the key."""

@final
class ValueFile:
    """One version of a value in shared memory. Reads raise EngineError once the key has another."""

    def seek(self, position: int) -> None: ...
    def read(self, size: int | None = None, /) -> bytes: ...
    def readinto(self, buffer: Any) -> int: ...
    def readline(self) -> bytes:
        """Always raises. `pickle.load` needs the method."""
    def __len__(self) -> int: ...

def pack_value(
    value: object, fields: Callable[[Any], bytes | memoryview | tuple[int, tuple[Any, ...]]], array_type: type | None, expands: bool
) -> bytes | None:
    """The value as msgpack. For a type that it does not know, `fields` returns msgpack, a view of binary data, or a
    code and the fields.

    None if the value is nested too deeply. Unless it `expands`, also if a list, dict, set, bytearray or `array_type`
    occurs twice, or if repeated strings and tuples make up most of a large value.
    """

def encode_value(
    value: object,
    fields: Callable[[Any], bytes | memoryview | tuple[int, tuple[Any, ...]]],
    array_type: type | None,
    fresh_until_ms: int,
    tags: Sequence[tuple[bytes, bytes]],
    fingerprint: bytes | None,
) -> bytes | None:
    """The stored bytes: plain text or digits, or an envelope before text, bytes or msgpack.

    None as for a `pack_value` that does not expand. Raises as `write_envelope`.
    """

def plain_value(data: bytes) -> int | str | bytes:
    """A value without an envelope: an int if INCR takes it for one, else a str if it is UTF-8."""

def read_envelope(data: bytes) -> tuple[tuple[Any, ...], int] | None:
    """The arguments of `write_envelope`, and the envelope's length; None if the value has none."""

def write_envelope(
    kind: int,
    fresh_until_ms: int,
    tags: Sequence[tuple[bytes, bytes]],
    shape: tuple[str, bool, Sequence[int]] | None,
    seal: bytes | None,
    fingerprint: bytes | None,
) -> bytes:
    """Raises DataError if it is too long."""

@final
class HubCore:
    """The hub's numbering, matching, replay buffer and stream socket. `limits`: the fields of `hub::Limits`."""

    def __init__(self, generation: int, limits: dict[str, int]) -> None: ...
    @property
    def generation(self) -> int: ...
    @property
    def patterns(self) -> int: ...
    def set_linked(self, is_linked: bool) -> None:
        """Whether there are other hubs, for which `flush` reports forward, subscribe, unsubscribe and probe."""
    def set_own_slots(self, bitmap: bytes) -> None:
        """Refuse the shard channels of all other slots (`SlotOwners.bitmap`)."""
    def notify_foreign(self) -> bool:
        """Tell the subscribers of shard channels that are refused now. False if there are none."""
    def shard_refusal(self, channel: bytes) -> tuple[str, str] | None:
        """An error's code and text if the shard channel belongs to another replica set."""
    def refusal(self, kind: bytes, channel: bytes, size: int) -> tuple[str, str] | None:
        """The error that `publish` would return for a message of this size."""
    def listen(self, listener_fd: int, outer_fd: int) -> None:
        """Accept at a copy of the listener from the next `tick` on. `serve` returns when `outer_fd` is readable."""
    def add_sides(self, sides: list[tuple[int, int]], unchecked_bytes: int) -> None:
        """Serve these ROUTER and XPUB sockets, by pyzmq's `underlying`, until `close`. It needs `load_libzmq`.

        `flush` returns a frame for `send_frame` if `take_sent` is due, after `unchecked_bytes`.
        """
    def take_requests(self) -> list[tuple[int, list[bytes]]]:
        """The side and the frames of each message that `serve` has left to Python."""
    def take_heard(self, side: int) -> tuple[list[int], bool]:
        """As of `Router`."""
    def revoke(self, side: int, keys: frozenset[bytes]) -> list[int]:
        """As of `Router`."""
    def take_sent(self) -> list[tuple[bytes, int, int]]:
        """For each topic, the bytes of its frames and of the largest. Empty before `unchecked_bytes` in all."""
    def send_frame(self, frame: bytes) -> None: ...
    def serve(self, timeout_s: float) -> tuple[int, bytes] | None:
        """Serve the sockets without the GIL until Python is needed. A (peer, request) result needs a `reply`."""
    def reply(self, peer: int, body: bytes) -> None: ...
    def flush(self) -> list[tuple[str, Any]]:
        """Send what was published, and return the work for Python in order (`hub::Work`)."""
    def tick(self) -> None:
        """Resume accepting, and expire the replay buffer."""
    def close(self) -> None: ...
    def execute(self, flags: int, payload: bytes) -> bytes | None:
        """The results of a request of only PUBLISH, SPUBLISH and PING. None, and nothing done, for others."""
    def publish(self, is_shard: bool, channel: bytes, payload: bytes) -> int | tuple[str, str]:
        """The number of receivers, or an error's code and text."""
    def read_key_events(self, tailer: LogTailer, letters: str, stamp: int, out: list[Any]) -> int:
        """Append a `keyevents.Change` for each new record that is a rename or has watched messages. Returns the largest stamp, for the next call."""
    def announce(self, channel: bytes, payload: bytes) -> bool:
        """Publish a message of the hub itself. False if subscribers get a gap instead: the name is too long."""
    def take(self, kind: bytes, channel: bytes, payload: bytes, origin: tuple[int, int, int, int]) -> bool:
        """Deliver another hub's message unless it was here before. `origin`: generation, number, hops, unix ms."""
    def skip(self, topic: bytes, count: int) -> None:
        """Leave a gap in a topic's sequence numbers."""
    def skip_channel(self, channel: bytes, count: int) -> None:
        """As `skip`, for a channel and all patterns that match it."""
    def count_dropped(self, topic: bytes, count: int) -> None: ...
    def subscribe(self, topic: bytes) -> None:
        """A topic, prefix or probe of a ZeroMQ socket."""
    def unsubscribe(self, topic: bytes) -> None: ...
    def answer_probe(self, probe: bytes) -> None: ...
    def subscribers(self, topic: bytes) -> int:
        """Clients and linked hubs. `names` and `patterns` concern only clients."""
    def clients(self, topic: bytes) -> int: ...
    def pattern_clients(self, channel: bytes) -> int: ...
    def topics(self) -> list[bytes]:
        """All that have subscribers, including prefixes."""
    def names(self, kind: bytes, pattern: bytes) -> list[bytes]: ...
    def replayed(self, topic: bytes, upto: int, messages: int, age_ms: int, after: int, bytes_max: int) -> list[bytes]:
        """Kept frames, oldest first: as many as fit, but at least one. 0 `messages` or `age_ms` is no limit."""
    def stats(self) -> dict[str, int]:
        """`requests` and `clients` count the stream socket only."""
    def busiest(self, count: int) -> list[tuple[bytes, int, int, int]]:
        """Topic, messages, sequence number and dropped messages of the channels with most messages."""

@final
class NearTable:
    """The confirmed copies of a near cache, by keys without their prefix. Times are seconds of CLOCK_BOOTTIME."""

    def __init__(self, unsure: object) -> None: ...
    def fetch(self, key: object, _load: object = None, /) -> Any:
        """The value, if neither it nor the table's trust has ended; else `unsure`."""
    def fetch_matching(self, key: object, fingerprint: bytes, _load: object = None, /) -> Any:
        """As `fetch`; `unsure` if the value has another fingerprint."""
    def put(self, key: bytes, value: object, is_factory: bool, until: float, fingerprint: bytes | None) -> None:
        """`is_factory`: each hit returns `value()`."""
    def remove(self, key: bytes) -> None: ...
    def clear(self) -> None: ...
    def take_used(self, key: bytes) -> bool:
        """Whether it had a hit since the last call."""
    def trust(self, until: float) -> None: ...
    @property
    def hits(self) -> int: ...

@final
class Rights:
    """The ACL matcher for one user."""

    def __init__(self, packed: bytes) -> None:
        """`packed` comes from server/common/acl/passing.py. Raises ValueError if it is malformed."""
    def denial(self, args: list[bytes]) -> tuple[str, bytes] | None:
        """None if the command is allowed; else "command", "key" or "channel", and the name that is denied."""
    def allows_channel(self, name: bytes, is_pattern: bool) -> bool: ...

CACHES_BYTES: int
CACHES_FIXED_BYTES: int
def mark_keys(fd: int, reader: Reader | None, keys: Sequence[tuple[bytes, bool]], all: bytes) -> None:
    """Mark keys in the caches region; each with whether it is a tag. `all`: the pattern of all their cache's keys. Raises OSError."""

def mark_pattern(fd: int, reader: Reader | None, pattern: bytes, all: bytes, spared: tuple[int, bool] | None) -> None:
    """Mark a failed `clear`. For `delete_matching`, `spared` has the length of the cache's prefix, and whether it spares packed keys."""

def hiding_patterns(fd: int) -> list[bytes]:
    """The marked patterns that hide stored values from `Cache`."""

def is_packed_key(key: bytes) -> bool:
    """Whether a key without its prefix is a tuple or UUID."""

def is_lock(key: bytes, data: bytes, stamp: int) -> bool:
    """Whether this is a lock of the client, of redis-py, or of a `Cache` with any prefix. `key` has that prefix."""

def may_be_reserved(key: bytes, data: bytes) -> bool:
    """Whether some release may have written this for a tag or lock. `key` has no prefix."""

SPREAD_SLOTS: int
def shard_of_slot(table: int, slot: int) -> int:
    """`table` is `SlotTable.code`."""

def has_marks(fd: int) -> bool: ...
def function_rows(fd: int) -> list[tuple[bytes, list[int], int]]:
    """Each used row of the table of functions: its name; its hits, waits, loads, microseconds of loading and tag; its idle milliseconds."""

class KeyPlan:
    """A locator: it takes a memoized function's arguments, and returns the key and the fingerprint."""

    def __new__(cls, parameters: dict[str, Any], simple: frozenset[object], spelling: dict[str, Any]) -> KeyPlan: ...
    def __call__(self, *args: Any, **kwargs: Any) -> tuple[str, bytes]: ...

class Miss:
    """A memoized call that is no plain hit."""

    @property
    def found(self) -> tuple[str, bytes, Any] | None:
        """The key, the fingerprint, and MISSING or UNSURE. None if the site is outdated."""

class CallSite:
    """A memoized function's locator, with what makes it outdated."""

    def __new__(cls, locate: Callable[..., Any], row: bytes, markers: tuple[object, object], bindings: list[Any], probe: Callable[[], bool] | None) -> CallSite: ...
    @property
    def locate(self) -> Callable[..., tuple[str, bytes]]: ...
    def is_outdated(self) -> bool: ...
    def fetch(self, source: Fetcher | Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], is_checked: bool = True, /) -> Any:
        """The result of a call, or a `Miss`. A `source` that is no fetcher is called like `fetch_matching`."""

def are_bound(bindings: list[Any]) -> bool:
    """Whether nothing has changed of what the bindings of a `Watch` record."""

def contents_of(holder: object) -> tuple[object, ...]:
    """The objects in a list, set or cell, or the keys and values of a dict or of another object's `__dict__`."""

class Fetcher:
    """Hits of one cache, from shared memory."""

    def __init__(self, prefix: bytes, unpack: ValueUnpacker, missing: object, unsure: object) -> None:
        """`unpack` makes a value of a msgpack payload."""
    def attached(
        self, reader: Reader, codec: object, table_in: Callable[[Any], Any], row_name: Callable[[Any], bytes], region_paths: list[tuple[str, str]]
    ) -> Fetcher:
        """One that reads there, and shares `hits`. It loads a pickle if `codec.signer` accepts it or, without secrets, if
        `codec.is_private()`. `codec.decode` makes arrays, tables, objects with views and any large value.

        For views: `table_in(buffer)` makes a table, and `region_paths` has the data and hints files of each shard.
        """
    def credit(self, load: object, hits: int, /) -> None:
        """Count hits for the row `row_name(load)` of the table of functions. At high rates it takes samples."""
    def fetch(self, key: object, load: object = None, /) -> Any:
        """The value if it is fresh and its tags stand; `missing` if there is no such key; else `unsure`. A hit is credited to `load`."""
    def fetch_data(self, key: object, counts: bool, /) -> Any:
        """As `fetch` or `peek`; `unsure` for a pickle, because loading it may run the application's code."""
    def fetch_matching(self, key: object, fingerprint: bytes, load: object = None, /) -> Any:
        """As `fetch`; `unsure` if the value has another fingerprint."""
    def peek(self, key: object, fingerprint: bytes | None, /) -> Any:
        """As `fetch` or `fetch_matching`, but it counts as neither a hit nor a miss."""
    def receipt(self, key: object, fingerprint: bytes, known: Receipt | None, load: object = None, /) -> Any:
        """A `Receipt` of the key's present version, or `unsure`.

        With the key's `known` receipt: that one, counted as a hit, if it is valid and was made for this fingerprint.
        """
    def view(self, key: object, /) -> Any:
        """As `fetch`: a read-only array, table or memoryview, pinned or copied. A value that is not current is `missing`."""
    def pin(self, key: object, fingerprint: bytes | None, counts: bool = False, load: object = None, /) -> Any:
        """`missing`, `unsure`, or: the stored bytes as a memoryview, their stamp, and whether `fetch_matching` would hit.

        The memoryview's `obj` is `bytes` for a copy. Otherwise its `map_private(count_max)` returns a copy-on-write
        buffer that keeps the pin, or raises OSError, also if the process has `count_max` of them.
        """
    @property
    def hits(self) -> int: ...
