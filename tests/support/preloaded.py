"""Cheap starts of the server and the command line: forks of an interpreter that has imported them.

`Popen` and `run` replace those of `subprocess`. The fork is a child of the test's process, like any other.
A command that a fork could not imitate gets a new interpreter: another program or prefix, a terminal, a
variable that acts at the interpreter's start, or an option such as `preexec_fn`.
"""

import atexit
import contextlib
import ctypes
import json
import os
import re
import socket
import subprocess
import sys
import threading
import types
from pathlib import Path

MODULES = ("shmcache.server", "shmcache.cli")
SERVERS_MAX = 4
_PLAIN_OPTIONS = {"stdin", "stdout", "stderr", "env", "cwd", "text", "start_new_session"}
_START_VARIABLES = re.compile(r"LD_|MALLOC_|LANG|LC_|TZ$|PYTHON(?!FAULTHANDLER)")
_LATE_HOOK = "# A preloaded server may import this file late."
"""A `sitecustomize.py` with this line does not need a new interpreter."""
_PR_SET_CHILD_SUBREAPER = 36

_home = (os.getpid(), os.readlink("/proc/thread-self/ns/net"))
_lock = threading.Lock()
_servers = {}


class _ForkServer:
    def __init__(self, module, environment):
        self._control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        program = Path(__file__).with_name("fork_server.py")
        with theirs:
            # Pipes, so that the forks' stream objects assume neither a terminal nor a file position.
            self.process = subprocess.Popen(
                [sys.executable, "-P", program, module, str(theirs.fileno())],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[theirs.fileno()],
                env=environment,
            )

    def fork(self, request, fds):
        """The pid of a new child of this process."""
        with _adopting():
            socket.send_fds(self._control, [json.dumps(request).encode()], fds)
            pid = self._control.recv(32)
            assert self._control.recv(32), self.process.stderr.read().decode()
        return int(pid)

    def close(self):
        with self._control, self.process:
            self.process.kill()


@contextlib.contextmanager
def _adopting():
    """Only for a moment: otherwise the children of a killed supervisor would stay as our zombies."""
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _inherited():
    """What a new process would inherit from this thread, and a fork from its server."""
    status = Path("/proc/thread-self/status").read_text()
    lines = re.findall(r"^(?:Umask|Uid|Gid|SigBlk|SigIgn|Cpus_allowed):.*", status, re.MULTILINE)
    return (*lines, Path("/proc/self/limits").read_text())


def _fork(module, request, fds):
    key = (module, _inherited())
    with _lock:
        server = _servers.pop(key, None) or _ForkServer(module, _start_environment)
        try:
            pid = server.fork(request, fds)
        except BaseException:
            # Its reply may still come, and would be taken for the next one.
            server.close()
            raise
        _servers[key] = server
        if len(_servers) > SERVERS_MAX:
            _servers.pop(next(iter(_servers))).close()
        return pid


@atexit.register
def _close_servers():
    while _servers and os.getpid() == _home[0]:
        _servers.popitem()[1].close()


def _start_variables(environment):
    return {name: value for name, value in environment.items() if _START_VARIABLES.match(name)}


_start_environment = _start_variables(os.environ)


def _late_hook(environment):
    """The `sitecustomize.py` in PYTHONPATH, if a fork may run it."""
    path = Path(environment.get("PYTHONPATH") or os.devnull, "sitecustomize.py")
    return str(path) if path.exists() and _LATE_HOOK in path.read_text() else None


def _parse(command):
    """The paths of the namespaces, the module and its arguments. None for other commands."""
    words, namespaces = list(map(str, command)), []
    if Path(words[0]).name == "nsenter":
        while words[1].startswith(("--net=", "--mount=")):
            namespaces.append(words.pop(1).partition("=")[2])
        words = words[2:] if words[1] == "--" else words
    if words[1:2] == ["-P"]:
        del words[1]
    if words[:2] == [sys.executable, "-m"] and words[2] in MODULES:
        return namespaces, words[2], words[3:]
    return None


class Popen(subprocess.Popen):
    def __init__(self, command, **options):
        self._environment = dict(os.environ if options.get("env") is None else options["env"])
        self._hook, self._has_session = _late_hook(self._environment), options.get("start_new_session")
        variables = _start_variables(self._environment)
        if self._hook:
            del variables["PYTHONPATH"]
        can_fork = (
            options.keys() <= _PLAIN_OPTIONS
            and variables == _start_environment
            and (os.getpid(), os.readlink("/proc/thread-self/ns/net")) == _home
        )
        self._parsed = _parse(command) if can_fork else None
        self._directory = os.fspath(options.get("cwd") or os.getcwd())
        super().__init__(command, **options)

    def _execute_child(self, *arguments):
        """Replaces the one step of Popen that makes the process. These arguments are its six pipe ends."""
        ends = arguments[10:16]
        streams = [number if fd == -1 else fd for number, fd in enumerate((ends[0], ends[3], ends[5]))]
        if self._parsed is None or any(map(os.isatty, streams)):
            return super()._execute_child(*arguments)
        namespaces, module, words = self._parsed
        request = {
            "arguments": words,
            "title": " ".join([sys.executable, "-m", module, *words]),
            "env": {name: os.fspath(value) for name, value in self._environment.items()},
            "hook": self._hook,
            "has_session": self._has_session,
            "cwd": os.path.abspath(self._directory),
        }
        with contextlib.ExitStack() as stack:
            for namespace in namespaces:
                streams.append(stack.enter_context(open(namespace)).fileno())
            self.pid = _fork(module, request, streams)
        self._child_created = True
        self._close_pipe_fds(*ends)
        return None


def run(command, *, input=None, capture_output=False, timeout=None, check=False, **options):
    if input is not None:
        options["stdin"] = subprocess.PIPE
    if capture_output:
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Popen(command, **options) as process:
        try:
            output = process.communicate(input, timeout)
        except BaseException:
            process.kill()
            raise
    done = subprocess.CompletedProcess(command, process.returncode, *output)
    if check:
        done.check_returncode()
    return done


def check_output(command, **options):
    return run(command, stdout=subprocess.PIPE, check=True, **options).stdout


def use_in_benchmarks():
    """The benchmarks of this process get their servers as forks."""
    from shmcache.cli.bench.common import launcher

    launcher.subprocess = types.SimpleNamespace(**vars(subprocess) | {"Popen": Popen})
