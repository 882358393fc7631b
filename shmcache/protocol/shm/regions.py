"""Shared memory objects of an instance by name: made, opened and removed here and nowhere else.

The small regions (directory, replication, persistence), which Python itself reads, are held to magic and layout version.
"""

import contextlib
import errno
import fcntl
import os
import pwd
import struct
from collections.abc import Callable, Iterator
from typing import Final

import posix_ipc

from ..._engine import EngineError, Pages, give_back, retire_region
from ...errors import InstanceNotFound, LayoutMismatch, NoSpace, StartFailed
from ..connections import kernel
from ..platforms import check_local_instances
from .held import HELD, NAMES_REMOVED
from .names import instance_of

_START: Final = struct.Struct("<8sI")
"""All begin with a magic and a layout version."""


def shm_fault(*, to_create: bool = False) -> str:
    """Why /dev/shm cannot be used, and the remedies; empty if it can. Clients write there too."""
    if not os.path.isdir("/dev/shm"):
        cause = "is not a directory" if os.path.exists("/dev/shm") else "does not exist"
    elif os.statvfs("/dev/shm").f_flag & os.ST_RDONLY:
        cause = "is read-only"
    elif to_create and not os.access("/dev/shm", os.W_OK | os.X_OK, effective_ids=True):
        cause = "is not writable by this user"
    else:
        return ""
    return (
        f"/dev/shm {cause}, and shared memory needs it: mount a tmpfs with mode 1777 there, connect to another "
        "host with tcp://HOST:PORT, or use memory:// (SHMCACHE_URL=memory://) for a cache inside the process"
    )


def check_shm(*, to_create: bool = False) -> None:
    """Raises StartFailed, which no cache takes for an outage: waiting does not repair this."""
    if fault := shm_fault(to_create=to_create):
        raise StartFailed(fault) from None


def path_of(name: str) -> str:
    """A path to the object that stays valid if the supervisor holds it. Empty if there can be none."""
    return HELD.paths().get(name) or ("" if HELD.has_lost(name) else f"/dev/shm{name}")


def status_of(name: str) -> os.stat_result:
    """Raises OSError."""
    return os.stat(path_of(name)) if HELD.has_lost(name) else os.lstat(f"/dev/shm{name}")


def open_region(name: str, *, writable: bool = False) -> int:
    """A descriptor of the object. Raises FileNotFoundError, InstanceNotFound if it is another user's."""
    check_local_instances()
    if HELD.is_absent(name):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    try:
        if HELD.has_lost(name):
            return os.open(path_of(name), os.O_RDWR if writable else os.O_RDONLY)
        return int(posix_ipc.SharedMemory(name, read_only=not writable).fd)
    except posix_ipc.ExistentialError:
        if HELD.has_lost(name):
            return open_region(name, writable=writable)
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name) from None
    except posix_ipc.PermissionsError:
        raise InstanceNotFound(not_permitted(name)) from None
    except OSError:
        check_shm()
        raise


def create_region(name: str, *, gid: int = -1, group_mode: int = 0o640, is_new: bool = False) -> int:
    """A descriptor to write by, of an object that is made if there is none. Members of the group `gid` may use it as `group_mode` says.

    Raises PermissionError; FileExistsError if it must be a new one; StartFailed if /dev/shm cannot be used.
    """
    if HELD.has_lost(name):
        if HELD.can_add and not path_of(name):
            HELD.add(name, kernel.memfd_create(name[1:], kernel.MFD_CLOEXEC))
        elif is_new or not path_of(name):
            raise StartFailed(f"cannot create {name[1:]}: {NAMES_REMOVED}")
        return open_region(name, writable=True)
    check_shm(to_create=owner_of(name) is None)
    try:
        fd = int(posix_ipc.SharedMemory(name, posix_ipc.O_CREX if is_new else posix_ipc.O_CREAT, mode=0o600).fd)
    except posix_ipc.ExistentialError:
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), name) from None
    except posix_ipc.PermissionsError:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), name) from None
    if gid >= 0:
        try:
            os.fchown(fd, -1, gid)
            os.fchmod(fd, group_mode)
        except BaseException:
            os.close(fd)
            raise
    return fd


def unlink_region(name: str) -> None:
    """Free the name; the object stays with those who have it open. Raises FileNotFoundError, PermissionError."""
    if HELD.has_lost(name):
        return
    try:
        posix_ipc.unlink_shared_memory(name)
    except posix_ipc.ExistentialError:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name) from None
    except posix_ipc.PermissionsError:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), name) from None


def remove_region(name: str) -> None:
    """Retire, unlink and empty a region. Its memory is free at once, also beside a client that still maps it. Raises FileNotFoundError."""
    with opened(name, writable=True) as fd, contextlib.suppress(EngineError), contextlib.ExitStack() as held:
        hints_fd = None
        try:
            if name.endswith(".data"):
                retire_region(fd)
                # The pins there tell which pages views still need.
                with contextlib.suppress(FileNotFoundError):
                    hints_fd = held.enter_context(opened(name.removesuffix("data") + "hints", writable=True))
            elif name.endswith(".private") and os.fstat(fd).st_size:
                os.pwrite(fd, b"\0", 0)
        finally:
            # Before it is emptied: after an interruption, the next start would take it for a complete shard.
            unlink_region(name)
        # Clients of a drained node that was switched off still read the new owners of its slots there, and
        # every hit of a cache reads the caches region.
        if not name.endswith((".cluster", ".caches")):
            give_back(fd, hints_fd)


def is_locked(fd: int) -> bool:
    """Whether another process holds the lock of the object open as `fd`."""
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    fcntl.flock(fd, fcntl.LOCK_UN)
    return False


def is_current(name: str, fd: int) -> bool:
    """Whether the name still stands for the object that is open as `fd`."""
    try:
        with opened(name) as by_name:
            return os.path.sameopenfile(fd, by_name) and not HELD.has_lost(name)
    except (FileNotFoundError, InstanceNotFound):
        return False


def unlink_own(name: str, fd: int) -> None:
    """Unlink the object that is open as `fd`. If its name was removed, a later instance may have it by now and keeps it."""
    with contextlib.suppress(FileNotFoundError):
        if is_current(name, fd):
            unlink_region(name)


def owner_of(name: str) -> int | None:
    """The uid of an object; None if there is no such object."""
    try:
        return status_of(name).st_uid
    except OSError:
        return None


def check_owner(name: str, uid: int | None) -> None:
    """Raises StartFailed if `uid`, the owner of this object, is another user."""
    if uid is not None and uid != os.geteuid():
        whose = str(uid)
        with contextlib.suppress(KeyError):
            whose = pwd.getpwuid(uid).pw_name
        raise StartFailed(f"/dev/shm{name} belongs to user {whose}: have it removed, or use another instance name")


def not_permitted(name: str) -> str:
    """Whose an object is, and what lets others use it."""
    try:
        uid = os.stat(f"/dev/shm{name}").st_uid
        whose = f"user {pwd.getpwuid(uid).pw_name}"
    except (OSError, KeyError):
        whose = "another user"
    return (
        f"instance {instance_of(name)!r} belongs to {whose}, and you have no permission to use it: `serve "
        "--group GROUP` opens an instance to the members of a group"
    )


@contextlib.contextmanager
def opened(name: str, absent: str = "", *, writable: bool = False) -> Iterator[int]:
    """A descriptor of the object, closed at the end. Raises InstanceNotFound if `absent` says why there may be none, else FileNotFoundError."""
    try:
        fd = open_region(name, writable=writable)
    except FileNotFoundError:
        if absent:
            raise InstanceNotFound(absent) from None
        raise
    try:
        yield fd
    finally:
        os.close(fd)


@contextlib.contextmanager
def taken(name: str, magic: bytes, size_bytes: int, gid: int, whose: str, form: Callable[[Pages], None]) -> Iterator[int]:
    """A descriptor of the object to write in, as it was left or new: `form` fills in what a new one begins with, but for the magic. Raises NoSpace."""
    fd = create_region(name, gid=gid)
    try:
        if os.pread(fd, len(magic), 0) != magic:
            try:
                os.posix_fallocate(fd, 0, size_bytes)
            except OSError as error:
                raise NoSpace(f"no room for {whose}: {error.strerror}") from None
            region = Pages(fd, writable=True)
            form(region)
            # The magic comes last: before it the region is nobody's.
            region.write(0, magic)
        yield fd
    finally:
        os.close(fd)


def mapped(
    fd: int, magic: bytes, layout: int, least_bytes: int, whose: str, advice: str, *, writable: bool = False, also: int | None = None
) -> Pages:
    """All of an open object, whose version is `layout` or `also`.

    Raises InstanceNotFound if it is shorter than `least_bytes`, LayoutMismatch; `whose` begins the messages.
    """
    size = os.fstat(fd).st_size
    if size < least_bytes:
        raise InstanceNotFound(f"{whose} is not ready")
    region = Pages(fd, writable=writable)
    found_magic, found = _START.unpack(region[: _START.size])
    if not any(found_magic):
        # See `taken`.
        raise InstanceNotFound(f"{whose} is not ready")
    if found_magic != magic or found not in (layout, also):
        raise LayoutMismatch(f"{whose} has layout version {found}, this release needs {layout}").with_remedy(advice)
    return region
