"""`python -P fork_server.py MODULE FD`: imports once what `python -m MODULE` needs, then forks it on request.

preloaded.py is the other side. Only the standard library is imported here, besides the product.
"""

import atexit
import ctypes
import faulthandler
import gc
import importlib.util
import json
import os
import runpy
import socket
import sys
import threading

REQUEST_BYTES_MAX = 1 << 17
LATE_IMPORTS = (
    *("cli.cluster.move_runs", "cli.cluster.survey", "cli.data.shortcut"),
    *("observation.cluster_text", "persistence.recovery", "server.supervisor.regions"),
)
"""Many commands import them when they run. None may start a thread, as numpy does."""


def prepare_server():
    """Fill the caches of pure functions, which each supervisor and relay would otherwise fill for itself."""
    from shmcache.config import load
    from shmcache.protocol.shm.directory import even_slots
    from shmcache.replication import messages
    from shmcache.replication.succession.ancestry import Ancestry, Stored, adapter

    for kind in Ancestry, Stored, *messages.Message.__subclasses__():
        adapter(kind)
    for shards in 1, 2, 3, 4:
        even_slots(shards)
    # It compiles regular expressions.
    load({"listen": "tcp://127.0.0.1:1"}, None)


def prepare_command_line():
    for name in LATE_IMPORTS:
        importlib.import_module(f"shmcache.{name}")


def preload(module):
    # It finds the memory of the process title through the environment, which a fork replaces.
    importlib.import_module("setproctitle").getproctitle()
    if module == "shmcache.server":
        kinds = vars(importlib.import_module("shmcache.server.supervisor.processes")).values()
        names = ["shmcache.server.supervisor.start", *(k.module for k in kinds if type(k).__name__ == "Kind")]
    else:
        groups = importlib.import_module("shmcache.cli.app")._GROUPS
        names = ["shmcache.client.blocking", "shmcache.config", "rich.console", "rich.progress", "rich.table"]
        names += [f"shmcache.cli.{group}" for group in groups]
    for name in names:
        importlib.import_module(name)
    # The environments of the packaging tests have no pytest, and too few starts to gain anything.
    if importlib.util.find_spec("pytest"):
        (prepare_server if module == "shmcache.server" else prepare_command_line)()
    # A garbage collection in a fork would copy every page.
    gc.freeze()


def await_request(control):
    """Returns in each fork, with its request and descriptors. The server exits when `control` closes."""
    while True:
        message, fds, _, _ = socket.recv_fds(control, REQUEST_BYTES_MAX, 5)
        if not message:
            os._exit(0)
        # The process in between exits, so that the test's process adopts the fork.
        if (between := os.fork()) == 0:
            if (pid := os.fork()) == 0:
                control.close()
                return json.loads(message), fds
            control.send(b"%d" % pid)
            os._exit(0)
        os.waitpid(between, 0)
        control.send(b"adopted")
        for fd in fds:
            os.close(fd)


def become(request, fds):
    """Take the streams, namespaces, directory, environment and arguments of the request."""
    for number, fd in enumerate(fds[:3]):
        os.dup2(fd, number)
    for fd in fds[3:]:
        if ctypes.CDLL(None, use_errno=True).setns(fd, 0):
            raise OSError(ctypes.get_errno(), "setns")
    for fd in fds:
        os.close(fd)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    if os.environ.get("PYTHONFAULTHANDLER"):
        faulthandler.enable()
    sys.argv[1:] = request["arguments"]
    sys.modules["setproctitle"].setproctitle(request["title"])
    if request["has_session"]:
        os.setsid()
    if request["hook"]:
        spec = importlib.util.spec_from_file_location("sitecustomize", request["hook"])
        spec.loader.exec_module(importlib.util.module_from_spec(spec))
    if sys.argv[1:2] == ["bench"]:
        importlib.import_module("tests.support.preloaded").use_in_benchmarks()


def run(module):
    """Exit as Python does, but without freeing every object, which would copy all of the fork's pages."""
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if not isinstance(end.code, int) or threading.active_count() > 1:
            raise
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(end.code)


if __name__ == "__main__":
    main_module, control_fd = sys.argv[1:]
    preload(main_module)
    become(*await_request(socket.socket(fileno=int(control_fd))))
    run(main_module)
