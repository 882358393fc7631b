"""Starts a server in the background, exactly once however many processes want it (docs/guides/auto-start.md).

The starter locks the start object and passes it to the server as stderr, so the lock outlives the starter. A server
that serves removes the object. A server that fails leaves its reason there, even if it could not import anything.
The object's first line identifies the settings of the attempt.
"""

import contextlib
import fcntl
import glob
import os
import posix
import signal
import site
import sys
import time
import zlib
from pathlib import Path
from typing import Final

from ...errors import LayoutMismatch, ReleaseMismatch, StartFailed
from ...limits import START_ATTEMPTS_MAX, START_FAILURE_S, START_REPLACE_S, START_REPORT_BYTES_MAX
from ...protocol.connections.descriptors import keep_from_children
from ...protocol.shm.directory import ask_to_end
from ...protocol.shm.names import directory_name, start_name
from ...protocol.shm.presence import count_clients, is_running
from ...protocol.shm.regions import check_owner, create_region, is_current, owner_of, unlink_region
from ...protocol.shown import shown

_PROGRAM: Final = (
    "import os; os.fork() and os._exit(0); os.setsid(); "
    "from shmcache.protocol.connections.descriptors import close_inherited; close_inherited(); "
    "from shmcache.server.supervisor.auto_start.background import main; main()"
)
"""The fork makes the server a child of init: the caller gets no zombie, and its `os.wait` does not hang."""
_FORK_WAIT_S: Final = 1.0
_FORK_POLL_S: Final = 0.005


def _python() -> str:
    """In an embedding program such as uWSGI `sys.executable` is that program."""
    if Path(sys.executable or "").name.startswith("python"):
        return sys.executable
    exact = Path(sys.exec_prefix, "bin", f"python3.{sys.version_info.minor}")
    return str(exact if exact.exists() else exact.with_name("python3"))


def _environment(given: dict[str, str] | None = None) -> dict[str, str]:
    found = {name: value for name, value in (os.environ | (given or {})).items() if name not in ("PYTHONINSPECT", "PYTHONWARNINGS")}
    folder = str(Path(__file__).parents[3])
    # In PYTHONPATH, site-packages would shadow the standard library.
    if folder not in site.getsitepackages():
        paths = [folder, found.get("PYTHONPATH"), *_added_install_directories()]
        found["PYTHONPATH"] = os.pathsep.join(dict.fromkeys(filter(None, paths)))
    return found


def _added_install_directories() -> list[str]:
    """The entries of `sys.path` other than site-packages into which packages have been installed."""
    added = (entry for entry in sys.path if entry not in site.getsitepackages())
    return [os.path.abspath(entry) for entry in added if glob.glob("*.dist-info", root_dir=entry)]


def _settings_line(given: dict[str, str]) -> bytes:
    variables = sorted(item for item in (os.environ | given).items() if item[0].startswith(("SHMCACHE_", "PYTHON")))
    return b"%08x\n" % zlib.crc32(ascii((_python(), variables)).encode())


def _program_name() -> str:
    """Without the script's arguments, which may be secret."""
    return " ".join(os.path.basename(word) for word in (sys.executable, *sys.argv[:1]) if word)


class _Interpreter:
    """The process that forks the server.

    gevent and eventlet patch `subprocess` and `os`, but not `posix`. gevent's Popen works only in the main thread, and
    runs the at-fork handlers, which close the start object.
    """

    def __init__(self, command: list[str], stderr_fd: int, variables: dict[str, str]) -> None:
        # A daemon may have closed its standard streams, so `stderr_fd` may be one of them.
        spare_fd = 4 if stderr_fd == 3 else 3
        actions = [
            (os.POSIX_SPAWN_DUP2, stderr_fd, spare_fd),
            (os.POSIX_SPAWN_DUP2, spare_fd, 2),
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDWR, 0),
            (os.POSIX_SPAWN_DUP2, 0, 1),
        ]
        # The process group keeps Ctrl-C away until the server has its session; conda's Python lacks `setsid=`.
        self._pid = posix.posix_spawn(command[0], command, _environment(variables), file_actions=actions, setpgroup=0)

    def has_ended(self, options: int = os.WNOHANG) -> bool:
        try:
            if self._pid and posix.waitpid(self._pid, options)[0]:
                self._pid = 0
        except ChildProcessError:
            # The program ignores SIGCHLD, or collects all its children.
            self._pid = 0
        return not self._pid

    def close(self) -> None:
        until = time.monotonic() + _FORK_WAIT_S
        while not self.has_ended():
            if time.monotonic() > until:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(self._pid, signal.SIGKILL)
                self.has_ended(options=0)
            time.sleep(_FORK_POLL_S)


class Launcher:
    """One call's wait for a server. Only `close` may block, while an interpreter starts."""

    def __init__(self, variables: dict[str, str] | None = None) -> None:
        """`variables` take precedence over this process's environment."""
        self._variables = variables or {}
        self.started: list[_Interpreter] = []
        self._replace_until: float | None = None

    def poll(self, instance: str) -> bool:
        """Whether a server runs. Starts one unless somebody else does. Raises StartFailed."""
        if not all(process.has_ended() for process in self.started):
            return False
        name = start_name(instance)
        if is_running(instance) and owner_of(name) != os.geteuid():
            return True
        for each in (name, directory_name(instance)):
            check_owner(each, owner_of(each))
        try:
            fd = create_region(name)
            try:
                keep_from_children(fd)
                check_owner(name, os.fstat(fd).st_uid)
                return self._start_if_first(instance, fd)
            finally:
                os.close(fd)
        except OSError as error:
            raise StartFailed(f"instance {instance!r} cannot be started: {error}") from error

    def _start_if_first(self, instance: str, fd: int) -> bool:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        if not is_current(start_name(instance), fd):
            return False
        if is_running(instance):
            with contextlib.suppress(FileNotFoundError):
                unlink_region(start_name(instance))
            return True
        _raise_recent_failure(instance, fd, _settings_line(self._variables))
        os.ftruncate(fd, 0)
        try:
            os.write(fd, _settings_line(self._variables))
        except OSError:
            raise OSError("/dev/shm is full: free some space or enlarge it (docker run --shm-size=1g)") from None
        if len(self.started) >= START_ATTEMPTS_MAX:
            os.write(fd, b"its server exited %d times without a message; the host may be out of memory\n" % START_ATTEMPTS_MAX)
            return False
        command = [_python(), "-P", "-c", _PROGRAM, instance, _program_name(), str(os.getpid())]
        self.started.append(_Interpreter(command, fd, self._variables))
        return False

    def replace(self, instance: str, mismatch: LayoutMismatch) -> None:
        """Have an unused server of another release end. Raises LayoutMismatch if it does not."""
        now = time.monotonic()
        self._replace_until = self._replace_until or now + START_REPLACE_S
        if now > self._replace_until or count_clients(instance, 1) or (not ask_to_end(instance) and is_running(instance)):
            if isinstance(mismatch, ReleaseMismatch):
                raise mismatch
            raise LayoutMismatch(f"{mismatch}; `shmcache stop {instance}` stops the running server") from None

    def close(self) -> None:
        for process in self.started:
            process.close()


def _raise_recent_failure(instance: str, fd: int, settings: bytes) -> None:
    """A killed server leaves no reason, and other settings may succeed: both are tried again at once."""
    status = os.fstat(fd)
    if abs(time.time() - status.st_mtime) > START_FAILURE_S or os.pread(fd, len(settings), 0) != settings:
        return
    tail = os.pread(fd, START_REPORT_BYTES_MAX, max(len(settings), status.st_size - START_REPORT_BYTES_MAX))
    if lines := os.fsdecode(tail).strip().splitlines():
        log = next((line.removeprefix("log: ") for line in lines if line.startswith("log: ")), "")
        raise StartFailed(f"instance {instance!r} cannot be started: {shown(lines[-1])}", log)
