"""Namespaces for one cluster. Its processes, mounts and packets stay in them, and end with them."""

import contextlib
import ctypes
import os
import subprocess

from tests.support.netns import NAMES, needs_namespaces
from tests.support.programs import program_or_skip

_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000
_OWN = "/proc/thread-self/ns/mnt"
_SETUP = f"""
    mkdir -p {NAMES}
    for directory in {NAMES} /dev/shm "$TMPDIR"; do mount -t tmpfs -o mode=0700 sandbox "$directory"; done
    "$0" link set lo up
    "$@"
    exit $?
"""
"""The shell stays as process 1, which reaps the children of killed supervisors."""


def sandboxed(*command):
    """The command in a sandbox, with an empty file system at $TMPDIR."""
    needs_namespaces()
    for program in ("nft", "mount", "cc"):
        program_or_skip(program)
    namespaces = ["--mount", "--net", "--pid", "--mount-proc", "--kill-child"]
    return [program_or_skip("unshare"), *namespaces, "sh", "-ec", _SETUP, program_or_skip("ip"), *command]


def bind(source, target):
    subprocess.run(["mount", "--bind", source, target], check=True)


class MountNamespace:
    """The sandbox's mounts, with another directory at /dev/shm."""

    def __init__(self, shm):
        with _returning():
            _call("unshare", _CLONE_NEWNS)
            bind(shm, "/dev/shm")
            self._fd = os.open(_OWN, os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self._fd}"

    @contextlib.contextmanager
    def inside(self):
        """For this thread."""
        with _returning():
            _enter(self._fd)
            yield


@contextlib.contextmanager
def _returning():
    with open(_OWN) as home:
        try:
            yield
        finally:
            _enter(home.fileno())


def _enter(fd):
    directory = os.getcwd()
    # A thread that shares its working directory with others cannot change its mount namespace.
    _call("unshare", _CLONE_FS)
    _call("setns", fd, _CLONE_NEWNS)
    os.chdir(directory)


def _call(name, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), name)
