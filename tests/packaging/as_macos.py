"""`python as_macos.py PROGRAM ARGUMENT...` runs a program, or `shmcache`, without what macOS lacks.

It also loses the server's part of the engine, and cannot open /proc or /dev/shm.
"""

import errno
import fcntl
import os
import posix
import re
import runpy
import select
import signal
import socket
import sys
import time

LINUX_ONLY = {
    (
        os,
        posix,
    ): "memfd_create|MFD_.*|eventfd.*|EFD_.*|pidfd_open|P_PIDFD|pipe2|posix_fa.*|fdatasync|getrandom|splice"
    "|sched_[gs]et(affinity|param|scheduler)|.*xattr|O_(PATH|TMPFILE|DIRECT|NOATIME)|copy_file_range|[gs]etres[ug]id",
    (select,): "epoll|EPOLL.*|POLLRDHUP",
    (
        socket,
        socket._socket,
    ): "SOCK_(NONBLOCK|CLOEXEC)|SO_(PEERCRED|PASSCRED)|MSG_(MORE|CMSG_CLOEXEC)|AF_NETLINK"
    "|TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|INFO)",
    (fcntl,): "F_OFD_.*|F_.*SEAL.*|F_.ETPIPE_SZ",
    (signal,): "pidfd_send_signal|SIGRTM..|sigtimedwait|sigwaitinfo",
    (time,): "CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}


def refuse_linux(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/dev/shm")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event in ("ctypes.dlsym", "ctypes.dlsym/handle") and arguments[1] in ("memfd_create", "syscall"):
        raise AttributeError(arguments[1])


def remove_linux():
    for modules, names in LINUX_ONLY.items():
        for module in modules:
            for name in filter(re.compile(names).fullmatch, dir(module)):
                delattr(module, name)
    # `socket` has imported it, and it has chosen epoll.
    sys.modules.pop("selectors", None)
    sys.addaudithook(refuse_linux)
    # Before the package's own modules look at it.
    from importlib.machinery import ExtensionFileLoader

    execute = ExtensionFileLoader.exec_module

    def exec_module(loader, module):
        execute(loader, module)
        if module.__name__ == "shmcache._engine":
            del module.Port, module.HubCore, module.Lines.serve
            module.use_portable_backing()

    ExtensionFileLoader.exec_module = exec_module


if __name__ == "__main__":
    remove_linux()
    del sys.argv[0]
    if sys.argv[0] == "shmcache":
        runpy.run_module("shmcache.cli", run_name="__main__")
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")
