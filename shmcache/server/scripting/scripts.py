"""The commands of scripts, as a worker carries them out: EVAL and its family, SCRIPT. FUNCTION and FCALL stand in `functions`.

Between two messages of a worker nothing else runs, so that a script is atomic. All its writes are one group of the engine's: a worker that is
killed, and a script that is ended by its time limit, leave nothing of it; a script that fails leaves what it did before, as in Redis.
"""

import signal
import time
from collections import OrderedDict
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from ... import _engine
from ..._engine import DATABASE_PREFIXES, script_result
from ...errors import CommandFailed, LimitExceeded, ResponseError, Wider, from_reply
from ...limits import SCRIPT_BYTES_MAX, SCRIPT_TOLD_BYTES_MAX, SCRIPTS_BYTES_MAX, SCRIPTS_MAX
from ...protocol import codec, database_keys, frames
from ...protocol.commands import READ_ONLY, SCRIPTED, TABLE, has_arity, keys_in
from ...protocol.databases import COUNT
from ...protocol.scripts import ANSWERED_ELSEWHERE, RUN_SCRIPTS, split_caller
from ..common import running_script
from ..common.calls import CallsByName
from ..common.function_libraries import LibrariesFile
from ..common.settings import WorkerSettings
from . import keyspaces
from .caller import KEYLESS, Caller, verdict
from .functions import CHANGING, Functions, first_line
from .publishing import PUBLISHING, Publisher
from .runtime import ResponseErrorReset, Runtime, TimeIsUp, refusal
from .shared_texts import SharedTexts, sha_of

_READS: Final = RUN_SCRIPTS & READ_ONLY
_FLAGS: Final = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})
_READS_ONLY: Final = "Write commands are not allowed from read-only scripts."
_DIRECT: Final = [spec.name for spec in _engine.COMMANDS if spec.name not in keyspaces.CHANGING | database_keys.OF_ALL_KEYS]
"""Commands that the owner carries out for a script without a look at them, unless somebody wants one."""
_FOR_SOMEBODY: Final = RUN_SCRIPTS | keyspaces.CHANGING | database_keys.OF_ALL_KEYS
"""Commands that depend on who asks, or in which database."""
_KILLED: Final = "Script killed by user with SCRIPT KILL, or because it ran for longer than its time limit; its writes were discarded"


def whole_number(text: bytes) -> int:
    """Raises CommandFailed."""
    try:
        return int(text)
    except ValueError:
        raise CommandFailed("ERR", "value is not an integer or out of range") from None


def split_keys(args: list[bytes], complaint: str) -> tuple[list[bytes], list[bytes]]:
    """(Keys, arguments) of EVAL script numkeys ... Raises CommandFailed."""
    try:
        count = int(args[2])
    except ValueError:
        raise CommandFailed("ERR", complaint) from None
    if count < 0:
        raise CommandFailed("ERR", "Number of keys can't be negative")
    if count > len(args) - 3:
        raise CommandFailed("ERR", "Number of keys can't be greater than number of args")
    return args[3 : 3 + count], args[3 + count :]


def script_flags(text: bytes) -> tuple[bytes, frozenset[str] | None]:
    """A script's text without its first line if that begins with `#!`, and its flags; None if it does not. Raises CommandFailed."""
    if not text.startswith(b"#!"):
        return text, None
    words, rest = first_line(text, "Invalid script shebang", "Invalid engine in script shebang")
    if words[0] != "#!lua":
        raise CommandFailed("ERR", f"Unexpected engine in script shebang: {words[0]}")
    flags: set[str] = set()
    for word in words[1:]:
        if not word.startswith("flags="):
            raise CommandFailed("ERR", f"Unknown lua shebang option: {word}")
        for flag in word.removeprefix("flags=").split(","):
            if flag and flag not in _FLAGS:
                raise CommandFailed("ERR", f"Unexpected flag in script shebang: {flag}")
            flags.add(flag)
    return rest, frozenset(flags)


def keys_of_all(commands: list[list[Any]]) -> list[bytes] | None:
    """The keys of a transaction, as they are stored; None if it concerns all shards."""
    found: list[bytes] = []
    for command in commands:
        command, requester = split_caller(command)
        name = command[0].upper() if type(command[0]) is str else command[0].upper().decode("latin-1")
        if name in keyspaces.CHANGING or name == "FUNCTION":
            return None
        spec = TABLE.get(name)
        if spec is None or not has_arity(spec, command):
            continue
        if "all_shards" in spec.flags:
            return None
        prefix = DATABASE_PREFIXES[requester.database] if spec.name in RUN_SCRIPTS else b""
        found += [prefix + (key if type(key) is bytes else str(key).encode()) for key in keys_in(spec, command)]
    return found


class MayChangeLibraries(Exception):
    """A batch has a FUNCTION command, and nothing of it was executed."""


class Told:
    """What a script has called, for those who monitor, or cache what it reads: as much of it as is shown."""

    def __init__(self) -> None:
        self.calls: list[list[Any]] = []
        self._left_bytes = SCRIPT_TOLD_BYTES_MAX
        self._named: set[bytes] = set()
        """Commands that are told by their names alone, and once, as there is no room for more."""

    def add(self, database: int, args: list[bytes]) -> None:
        self._left_bytes -= sum(map(len, args)) + len(args)
        if self._left_bytes >= 0:
            self.calls.append([database, *args])
        elif args[0] not in self._named and len(self._named) < len(TABLE):
            self._named.add(args[0])
            self.calls.append([database, args[0]])


class Scripts:
    """One worker's scripts."""

    def __init__(self, owner: _engine.Owner, settings: WorkerSettings, log: Any) -> None:
        self._owner, self._log = owner, log
        self._limit_s: float = settings.script_time_ms / 1000
        self._marker = Path(settings.folder, f"{settings.instance}.w{settings.shard}.script")
        self._lua: Runtime | None = None
        self._publisher = Publisher(settings.folder, settings.instance, log)
        self._is_alone = settings.shards == 1
        self._shard: int = settings.shard
        self._known: OrderedDict[str, tuple[bytes, frozenset[str] | None]] = OrderedDict()
        """Text (without shebang) and flags by SHA-1, the one not used for longest first."""
        self._bytes = 0
        self.texts = SharedTexts(settings.folder, settings.instance, settings.shard, settings.shards)
        self._flushes = owner.script_flushes
        self.library_changes = 0
        """Counts the FUNCTION commands that may have changed the libraries."""
        self._in_batch = self._is_part = self._may_write = False
        self._caller: Caller | None = None
        """For whom the script runs that runs now; None: somebody who may do everything."""
        self._database = 0
        self._write_error: ResponseError | None = None
        """What writes of the current batch fail with."""
        self._told: Told | None = None
        """Of the script that runs, if somebody wants to know."""
        self._asked: list[bytes] = []
        self._begun_ns = 0
        """The command that runs a script, and since when."""
        self.calls = CallsByName()
        """Commands of scripts, which the engine does not count."""
        self.functions = Functions(LibrariesFile(settings.folder, settings.instance, settings.gid))
        # A kill request of a former worker concerns nobody.
        self._marker.unlink(missing_ok=True)
        signal.setitimer(signal.ITIMER_REAL, 0)

    @property
    def lua(self) -> Runtime:
        """Begun when the first script comes."""
        if self._lua is None:
            self._lua = Runtime(self._owner, _DIRECT, self._command, lambda args: verdict(self._caller, args), self._log, self._limit_s, self._marker, self._finish)
            self._lua.described, self._lua.touched = self._described, self._known.move_to_end
        return self._lua

    def _described(self) -> bytes:
        """The script that runs, for others."""
        if (asked := self.lua.calls.asked) is not None:
            args, begun_us = [part if type(part) is bytes else str(part).encode() for part in asked], self.lua.calls.begun_us
            return running_script.describe(args, begun_us * 1000, self.functions.counts())
        return running_script.describe(self._asked, self._begun_ns, self.functions.counts())

    def figures(self) -> dict[str, int]:
        """What is kept here of scripts and functions."""
        functions = self.functions.counts()[b"LUA"]
        return {
            "scripts": len(self._known),
            "script_bytes": self._bytes,
            "functions": functions[b"functions_count"],
            "libraries": functions[b"libraries_count"],
            "lua_bytes": 0 if self._lua is None else self._lua.memory_bytes,
        }

    # --- batches ------------------------------------------------------------------------------------
    def execute(self, payload: bytes, flags: int, prepares: tuple[int, int] | None = None, *, keeps_libraries: bool = False) -> bytes:
        """Run a batch with the flag SCRIPTS: its reply. `prepares`: (token, decider) of a transaction that is to be prepared, not committed.

        Raises ProtocolError, LimitExceeded, and with `keeps_libraries` MayChangeLibraries.
        """
        commands = codec.decode_commands(payload)
        if keeps_libraries and any(type(command[0]) in (str, bytes) and command[0].upper() in ("FUNCTION", b"FUNCTION") for command in commands):
            raise MayChangeLibraries
        self._in_batch = bool(flags & frames.TRANSACTION)
        most = _engine.MAX_TRANSACTION_COMMANDS if self._in_batch else _engine.MAX_BATCH_COMMANDS
        if len(commands) > most:
            raise LimitExceeded(f"a message of {len(commands)} commands is over the limit of {most}")
        self._may_write = not flags & frames.READ_ONLY
        if self._owner.script_flushes != self._flushes:
            self._follow_flush()
        if not self._in_batch:
            self._is_for_anybody()
            one = self._quickly if self._may_write and self._write_error is None else self._one
            return codec.encode_results([one(command, place) for place, command in enumerate(commands)])
        wanted = [] if self._is_alone or prepares is not None else keys_of_all(commands)
        while True:
            results = self._together(commands, prepares, wanted)
            if self._shard or wanted is None or not results or type(results[0]) is not Wider:
                return codec.encode_results(results)
            wanted = None

    def execute_without_writes(self, payload: bytes, flags: int, error: ResponseError) -> bytes:
        """As `execute`, but every write fails with `error`. So does a script or function whose flags declare that it may write."""
        self._write_error = error
        try:
            return self.execute(payload, flags)
        finally:
            self._write_error = None

    def _check_writable(self) -> None:
        if self._write_error is not None:
            raise self._write_error.with_traceback(None)

    def _together(self, commands: list[list[Any]], prepares: tuple[int, int] | None, wanted: list[bytes] | None) -> list[Any]:
        """The results of a transaction. `wanted`: keys whose shards are held for it, None: all."""
        self._owner.set_time()
        self._is_part = prepares is not None
        self._owner.begin_group(self._is_part, True)
        self.functions.begin_transaction()
        results: list[Any] = []
        try:
            if wanted != []:
                self._owner.hold(wanted)
            for place, command in enumerate(commands):
                results.append(self._one(command, place))
                if len(results) == 1 and command[0] in ("CHECKSTAMP", b"CHECKSTAMP") and isinstance(results[0], ResponseError):
                    # A check at the head of a transaction decides about all of it.
                    self._abandon()
                    return results * len(commands)
        except TimeIsUp:
            return [CommandFailed("ERR", _KILLED)] * len(commands)
        except _engine.CommandError as error:
            self._abandon()
            return [from_reply(error.code, error.message)] * len(commands)
        except BaseException:
            self._abandon()
            raise
        failed = self._commit(prepares)
        return results if failed is None else [failed] * len(results)

    def ended(self, is_committed: bool) -> None:
        """Of what was prepared, or needs no more."""
        if is_committed:
            self._publisher.send()
        else:
            self._publisher.forget()

    def _quickly(self, command: list[Any], place: int) -> Any:
        """As `_one`: by the engine, if it is an ordinary script for somebody who may do everything."""
        try:
            result = NotImplemented if self._lua is None else self._lua.quick.run(command, place)
        except _engine.CommandError as error:
            result = from_reply(error.code, error.message)
        except ResponseError as error:
            result = error
        if type(result) is Wider:
            # It takes keys that it has not declared: nothing was done, and it begins again.
            self.lua.make_slow(command[1])
        elif result is not NotImplemented:
            return result
        result = self._one(command, place)
        self._is_for_anybody()
        if self._lua is not None:
            self._lua.quick.forget_last()
        return result

    def _is_for_anybody(self) -> None:
        self._caller, self._told, self._database = None, None, 0

    def _finish(self, sha: str, result: Any) -> Any:
        """The end of a script that the engine has begun, where something was not usual."""
        try:
            return self._run_once(False, self.lua.finished, sha, result)
        finally:
            self._database = 0

    def _one(self, command: list[Any], place: int) -> Any:
        """The result of one command of a batch, by its place there; with what a script called, if that is asked for."""
        self._told = None
        begun = time.perf_counter_ns()
        result = self._carried_out(command)
        self._owner.note_slow(command, time.perf_counter_ns() - begun, place)
        return result if self._told is None else [self._told.calls, result]

    def _carried_out(self, command: list[Any]) -> Any:
        try:
            is_plain = type(command[-1]) is not dict
            command, requester = split_caller(command)
            args = [part if type(part) is bytes else str(part).encode() for part in command]
            name = args[0].upper().decode("latin-1")
            if not is_plain and name not in _FOR_SOMEBODY:
                raise CommandFailed("ERR", "only script commands can be executed on behalf of a user")
            self._caller = None if requester.rights is None else Caller(requester.rights)
            self._database = requester.database
            self._told = Told() if requester.is_told else None
            if name not in SCRIPTED:
                is_sweep = args[1:2] == [b"SWEEP"] and not self._owner.in_group
                return self._whole(name, args) if self._is_whole(name) and not is_sweep else self._engine(name, args)
            if not has_arity(TABLE[name], args):
                raise CommandFailed("ERR", f"wrong number of arguments for '{name.lower()}' command")
            return self._counted(name, args)
        except ResponseError as error:
            return error

    def _counted(self, name: str, args: list[bytes]) -> Any:
        begun, failed = time.perf_counter_ns(), True
        self._asked, self._begun_ns = args, begun
        try:
            result = self._scripted(name, args)
            failed = isinstance(result, ResponseError)
            return result
        finally:
            self.calls.note(name, time.perf_counter_ns() - begun, failed=failed)

    def _scripted(self, name: str, args: list[bytes]) -> Any:
        reads = name in _READS or not self._may_write
        match name:
            case "EVALSHA" | "EVAL" | "EVALSHA_RO" | "EVAL_RO":
                keys, argv = split_keys(args, "value is not an integer or out of range")
                sha = args[1].decode("latin-1").lower() if name.startswith("EVALSHA") else self.learn(args[1])
                return self._eval(sha, keys, argv, reads, name in _READS)
            case "SCRIPT":
                return self._script(args)
            case "FUNCTION":
                if args[1].upper() in CHANGING:
                    self._check_writable()
                if args[1].upper() in CHANGING and self._owner.stats()["replica"]:
                    # Refused by the engine as any write is, with the primary's address.
                    self._engine("PERSIST", [b"PERSIST", b""])
                self.library_changes += args[1].upper() in CHANGING
                return self.functions.command(self.lua, args)
        keys, argv = split_keys(args, "Bad number of keys provided")
        function = self.functions.find(self.lua, args[1].decode("latin-1"))
        if name == "FCALL_RO" and "no-writes" not in function.flags:
            raise CommandFailed("ERR", "Can not execute a script with write flag using *_ro command.")
        if "no-writes" not in function.flags:
            self._check_writable()
        return self._run_flagged(function.flags, reads, self.lua.fcall, function.name, keys, argv)

    # --- EVAL, SCRIPT -------------------------------------------------------------------------------
    def learn(self, text: bytes) -> str:
        """Keep a script; its SHA-1. Raises CommandFailed if it is none."""
        sha = sha_of(text)
        if sha in self._known:
            return sha
        if len(text) > SCRIPT_BYTES_MAX:
            raise ResponseError("LIMIT", f"a script can have at most {SCRIPT_BYTES_MAX} bytes")
        body, flags = script_flags(text)
        if self.lua.is_full:
            self._begin_anew()
        complaint = self.lua.compile(sha, body)
        if complaint is not None:
            raise CommandFailed("ERR", f"Error compiling script (new function): {complaint}")
        if flags is None:
            self.lua.make_quick(sha)
        self._known[sha] = body, flags
        self._bytes += len(body)
        self.texts.add(sha, text)
        while len(self._known) > SCRIPTS_MAX or self._bytes > SCRIPTS_BYTES_MAX:
            old, (gone, _) = self._known.popitem(last=False)
            self._bytes -= len(gone)
            self.lua.forget(old)
            self.texts.remove(old)
        return sha

    def _find(self, sha: str) -> tuple[bytes, frozenset[str] | None] | None:
        """A script that this worker, or another one, has been given."""
        if sha not in self._known and (text := self.texts.find(sha)) is not None:
            self.learn(text)
        return self._known.get(sha)

    def only_reads(self, command: str, name: str) -> bool:
        """Whether what EVALSHA or FCALL would run by this name is known, and says `no-writes`."""
        if command == "EVALSHA":
            if self._owner.script_flushes != self._flushes:
                self._follow_flush()
            _, flags = self._find(name.lower()) or (b"", None)
            return flags is not None and "no-writes" in flags
        try:
            return "no-writes" in self.functions.find(self.lua, name).flags
        except CommandFailed:
            return False

    def _eval(self, sha: str, keys: list[bytes], argv: list[bytes], reads: bool, is_ro: bool) -> Any:
        known = self._find(sha)
        if known is None:
            raise ResponseError("NOSCRIPT", "No matching script. Please use EVAL.")
        self._known.move_to_end(sha)
        text, flags = known
        if flags is not None and "no-writes" not in flags and is_ro:
            raise CommandFailed("ERR", "Can not execute a script with write flag using *_ro command.")
        if flags is not None and "no-writes" not in flags:
            self._check_writable()
        if self.lua.is_full:
            self._begin_anew()
        self.lua.compile(sha, text)
        if flags is None:
            self.lua.make_quick(sha)
            return self._run(reads, self.lua.eval, sha, keys, argv)
        return self._run_flagged(flags, reads, self.lua.eval, sha, keys, argv)

    def _script(self, args: list[bytes]) -> Any:
        word = args[1].upper()
        if word == b"LOAD" and len(args) == 3:
            return self.learn(args[2]).encode()
        if word == b"EXISTS" and len(args) > 2:
            return [int(self._find(sha.decode("latin-1").lower()) is not None) for sha in args[2:]]
        if word == b"FLUSH" and len(args) < 4:
            if len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC"):
                raise CommandFailed("ERR", "SCRIPT FLUSH only support SYNC|ASYNC option")
            if self._in_batch and not self._is_alone and not self._is_part:
                # Outside of transactions every worker gets the command itself.
                try:
                    self._owner.flush_scripts_of_peers()
                except _engine.CommandError as error:
                    raise from_reply(error.code, error.message) from None
            self.texts.clear()
            self._forget_scripts()
            return "OK"
        if word in (b"LOAD", b"EXISTS", b"FLUSH"):
            raise CommandFailed("ERR", f"wrong number of arguments for 'script|{word.decode().lower()}' command")
        raise CommandFailed("ERR", f"unknown subcommand '{args[1].decode('utf-8', 'replace')}'. Try SCRIPT HELP.")

    def _follow_flush(self) -> None:
        """Another worker's transaction has run SCRIPT FLUSH; it has removed the shared texts itself."""
        self._flushes = self._owner.script_flushes
        self._forget_scripts()

    def _forget_scripts(self) -> None:
        self._known.clear()
        self._bytes = 0
        self._begin_anew()

    def _begin_anew(self) -> None:
        """With a fresh Lua, which compiles again what is called."""
        if self._lua is not None:
            self._lua.close()
        self._lua = None
        self.functions.forget()

    # --- running ------------------------------------------------------------------------------------
    def _run_flagged(self, flags: Collection[str], reads: bool, work: Callable[..., Any], name: str, keys: list[bytes], argv: list[bytes]) -> Any:
        """As `_run`, for a function, or a script with a shebang."""
        self._owner.set_script_allows_oom("allow-oom" in flags)
        try:
            return self._run(reads or "no-writes" in flags, work, name, keys, argv)
        finally:
            self._owner.set_script_allows_oom(None)

    def _run(self, reads: bool, work: Callable[..., Any], name: str, keys: list[bytes], argv: list[bytes]) -> Any:
        """The result of `eval` or `fcall`, the script's writes done."""
        if self._is_alone or self._in_batch:
            return self._run_once(reads, work, name, keys, argv)
        # The shards of the keys that it says are held; one that takes others begins again with all of them.
        wanted: list[bytes] | None = [DATABASE_PREFIXES[self._database] + key for key in keys]
        while True:
            self._owner.set_time()
            self._open()
            try:
                self._owner.hold(wanted)
                result = self._run_once(reads, work, name, keys, argv)
            except _engine.CommandError as error:
                self._abandon()
                result = from_reply(error.code, error.message)
            if self._shard or wanted is None or type(result) is not Wider:
                return result
            wanted = None

    def _run_once(self, reads: bool, work: Callable[..., Any], *arguments: Any) -> Any:
        may_write = self._may_write
        self._may_write = may_write and not reads
        if not self._owner.in_group:
            # In a transaction and in a script time stands still.
            self._owner.set_time()
        is_watched = self._caller is not None or self._told is not None or self._database != 0 or self._write_error is not None
        self.lua.calls.is_on = not is_watched and (self._may_write or not self._owner.in_group)
        self._owner.in_script = True
        try:
            result = work(*arguments)
        except TimeIsUp:
            self._abandon()
            self._log.warning("a script was stopped: it ran for too long, or SCRIPT KILL was called")
            if self._in_batch:
                raise
            raise CommandFailed("ERR", _KILLED) from None
        except BaseException:
            self._abandon()
            raise
        finally:
            self._may_write = may_write
            self._owner.in_script = False
        if isinstance(result, ResponseErrorReset):
            self._begin_anew()
        if self._in_batch:
            return result
        return self._commit() or result

    def _command(self, args: list[bytes]) -> Any:
        """redis.call: one command of a script; its error is a value."""
        name = args[0].upper().decode("latin-1")
        spec = TABLE.get(name)
        try:
            if spec is None:
                if name in KEYLESS:
                    return self._keyless(name, args)
                known = name in ANSWERED_ELSEWHERE
                text = "This Redis command is not allowed from script" if known else "Unknown Redis command called from script"
                raise CommandFailed("ERR", text)
            if not has_arity(spec, args):
                raise CommandFailed("ERR", "Wrong number of args calling Redis command from script")
            if "noscript" in spec.flags:
                raise CommandFailed("ERR", "This Redis command is not allowed from script")
            if self._caller is not None:
                self._caller.check(spec, args)
            if self._told is not None:
                self._told.add(self._database, args)
            if self._is_whole(name):
                return self._whole(name, args)
            if self._database:
                database_keys.enter(self._database, spec, args)
            result = self._engine(name, args)
            if self._database:
                result = database_keys.leave(name, result)
        except ResponseError as error:
            return error
        return script_result(args, result) if self.lua.builder.is_resp3 else result

    def _is_whole(self, name: str) -> bool:
        return keyspaces.is_whole(name, self._database, has_others=self._owner.has_databases)

    def _whole(self, name: str, args: list[bytes]) -> Any:
        """A command about a whole database. Raises ResponseError."""
        if name in keyspaces.CHANGING and not self._may_write:
            raise CommandFailed("ERR", _READS_ONLY)
        return keyspaces.carry_out(self._engine, args, self._database)

    def _keyless(self, name: str, args: list[bytes]) -> Any:
        """What no shard knows. Raises ResponseError."""
        if len(args) != (2 if name == "SELECT" else 3):
            raise CommandFailed("ERR", "Wrong number of args calling Redis command from script")
        if self._caller is not None:
            self._caller.check(KEYLESS[name], args)
        if self._told is not None:
            self._told.add(self._database, args)
        if name == "SWAPDB":
            return self._whole(name, args)
        if name in PUBLISHING:
            if not self._may_write:
                raise CommandFailed("ERR", _READS_ONLY)
            return self._publisher.publish(name, args[1], args[2])
        database = whole_number(args[1])
        if database not in range(COUNT):
            raise CommandFailed("ERR", "DB index is out of range")
        # For the rest of the script.
        self._database = database
        self.lua.calls.is_on = self.lua.calls.is_on and database == 0
        return "OK"

    def _engine(self, name: str, args: list[bytes]) -> Any:
        """One command by the engine. Raises ResponseError."""
        spec = TABLE.get(name)
        if spec is not None and "write" in spec.flags:
            if not self._may_write:
                raise CommandFailed("ERR", _READS_ONLY)
            self._check_writable()
            if not self._owner.in_group and self._running_script:
                self._open()
        try:
            return self._owner.command(*args)
        except _engine.CommandError as error:
            raise refusal(error) from None

    @property
    def _running_script(self) -> bool:
        return self._lua is not None and self._lua.calls.is_running

    def _open(self) -> None:
        self._owner.begin_group()

    def _discard(self) -> None:
        """Undo what a script or a transaction has done outside of the engine."""
        self._publisher.forget()
        if self._in_batch:
            self.functions.roll_back()

    def _abandon(self) -> None:
        self._discard()
        if self._owner.in_group:
            self._owner.abandon_group()

    def _commit(self, prepares: tuple[int, int] | None = None) -> ResponseError | None:
        """Make the writes real, or ready for it; why not."""
        if self._owner.in_group:
            try:
                if prepares is None:
                    self._owner.commit_group()
                else:
                    self._owner.prepare_group(*prepares)
            except _engine.CommandError as error:
                self._discard()
                return from_reply(error.code, error.message)
        if prepares is None:
            self._publisher.send()
        return None
