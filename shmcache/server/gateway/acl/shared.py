"""The users in force, for all gateways of an instance: a file in its runtime folder, and a number in shared memory that changes with it.

The file holds a `user` line for each, and behind them a line for each change: the user as it is now, or `-NAME`. Whoever changes one holds a lock on the
number's object, appends, then counts the number up, which the other gateways see in their memory at their next command, and read on. A file of which most is
outdated is written anew, beside and renamed. A gateway that starts again finds the users as they were. The start of the instance writes both anew.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from ...._engine import EngineError, Pages
from ....errors import CommandFailed, ConfigError
from ....limits import ACL_FILE_BYTES_MAX
from ....protocol.files import decode_text, replacing
from ....protocol.shm.names import users_name
from ....protocol.shm.regions import create_region, unlink_own, unlink_region
from ...common.acl.permissions import to_bytes
from .users import DEFAULT, BadRule, User, default_user, parse

_TURN_BYTES = 8
_GONE = "-"
"""Begins the line that says that a user was deleted."""
_OUTDATED_BYTES = 65_536
"""Of lines that later ones replace; more are kept only beside as many that are in force."""


def users_path(folder: Path, instance: str) -> Path:
    return folder / f"{instance}.users"


def read_text(path: Path) -> str:
    """Raises OSError, or BadRule if the file is too long."""
    with open(path, "rb") as file:
        data = file.read(ACL_FILE_BYTES_MAX + 1)
    if len(data) > ACL_FILE_BYTES_MAX:
        raise BadRule(f"the file has more than {ACL_FILE_BYTES_MAX} bytes")
    # ACL SAVE writes names and key patterns as clients sent them, in any bytes.
    return decode_text(data, path, "surrogateescape")


def read_users(path: Path) -> dict[str, User]:
    """The users of an ACL file. Raises ConfigError with file, line and reason."""
    try:
        return parse(read_text(path))
    except OSError as error:
        raise ConfigError(f"resp_acl_file: {path}: {error.strerror}") from None
    except BadRule as error:
        raise ConfigError(f"resp_acl_file: {path}: {error}") from None


def text_of(users: dict[str, User]) -> str:
    return "".join(f"{user.line}\n" for user in users.values())


def write_users(path: Path, users: dict[str, User], *, syncs: bool = True) -> None:
    """Raises OSError."""
    with replacing(path, syncs=syncs) as file:
        file.write(text_of(users).encode("utf-8", "surrogateescape"))


def _bytes_of(users: Iterable[User]) -> int:
    return sum(len(user.line) + 1 for user in users)


def begin(folder: Path, instance: str, acl_file: str, password: str, log: Any = None) -> User:
    """Write what all gateways begin with; returns the default user. Raises ConfigError."""
    file = Path(acl_file)
    # ACL SAVE makes a file that is not there yet.
    users = read_users(file) if acl_file and (file.exists() or not file.parent.is_dir()) else {}
    if acl_file and not users and not password:
        raise ConfigError(
            f"resp_acl_file: {file} {'has no user' if file.exists() else 'does not exist'}, so any client could run every command: "
            "restore the file, or start with --resp-password-file FILE and run ACL SAVE"
        )
    for user in users.values() if log is not None else ():
        user.log_unsupported(log)
    if DEFAULT not in users:
        users = {DEFAULT: default_user(password)} | users
    elif password and (users[DEFAULT].is_open or not users[DEFAULT].accepts(to_bytes(password))):
        raise ConfigError(
            f"resp_password: {file} defines the user default without this password: "
            "remove that line to use the password, or start without a password to use the file"
        )
    path = users_path(folder, instance)
    try:
        write_users(path, users)
    except OSError as error:
        raise ConfigError(f"resp: {path}: {error.strerror}") from None
    return users[DEFAULT]


@contextlib.contextmanager
def new_turn(instance: str, gid: int) -> Iterator[int]:
    """A descriptor of the number's object, which libshmcache reads too. Raises ConfigError."""
    name = users_name(instance)
    with contextlib.ExitStack() as held:
        try:
            with contextlib.suppress(FileNotFoundError):
                unlink_region(name)
            fd = create_region(name, gid=gid, is_new=True)
            held.callback(os.close, fd)
            held.callback(unlink_own, name, fd)
            os.posix_fallocate(fd, 0, _TURN_BYTES)
        except OSError as error:
            raise ConfigError(f"resp: /dev/shm{name}: {error.strerror}") from None
        yield fd


class SharedUsers:
    """One gateway's view. `users` are those of the last `follow`."""

    def __init__(self, folder: Path, instance: str, turn_path: str = "") -> None:
        """`turn_path`: the supervisor's way to the number, if it has said one. Raises ConfigError if the instance has not begun."""
        self._path = users_path(folder, instance)
        try:
            self._handle = os.open(turn_path or folder / f"{instance}.users-turn", os.O_RDWR | os.O_CLOEXEC)
            self.turn = Pages(self._handle, writable=True)
            """Its only word gets a new value at each change, by any gateway."""
        except (OSError, EngineError) as error:
            raise ConfigError(f"resp: {self._path}: {error}") from None
        self.seen = -1
        self.users: dict[str, User] = {}
        self._inode = self._read_bytes = self._live_bytes = 0
        with self._locked():
            # The one before this may have died between the file and the number: let the others look again.
            self.turn.store(0, self.turn.load(0) + 1)
        self.follow()

    def follow(self) -> None:
        """Take over what another gateway has changed. Raises ConfigError."""
        turn = self.turn.load(0)
        try:
            with open(self._path, "rb") as file:
                inode = os.fstat(file.fileno()).st_ino
                begin, users, live_bytes = (self._read_bytes, dict(self.users), self._live_bytes) if inode == self._inode else (0, {}, 0)
                file.seek(begin)
                data = file.read()
            # A line that is just being written comes with the next number.
            data = data[: data.rfind(b"\n") + 1]
            for line in data.decode("utf-8", "surrogateescape").split("\n"):
                found = {} if line.startswith(_GONE) else parse(line)
                former = [users[name] for name in (found or [line[1:]]) if name in users]
                live_bytes += _bytes_of(found.values()) - _bytes_of(former)
                users |= found
                if not found:
                    users.pop(line[1:], None)
        except OSError as error:
            raise ConfigError(f"resp: {self._path}: {error.strerror}") from None
        except BadRule as error:
            raise ConfigError(f"resp: {self._path}: {error}") from None
        self._inode, self._read_bytes = inode, begin + len(data)
        self.users, self.seen, self._live_bytes = users, turn, live_bytes

    def change(self, how: Callable[[dict[str, User]], dict[str, User]]) -> None:
        """Have `how` make the new users out of those in force; what it raises leaves all as it was. Raises CommandFailed if that cannot be written."""
        with self._locked():
            if self.turn.load(0) != self.seen:
                self.follow()
            old, users = self.users, how(dict(self.users))
            changed = [user for name, user in users.items() if old.get(name) is not user]
            gone = [user for name, user in old.items() if name not in users]
            replaced = [old[user.name] for user in changed if user.name in old]
            live_bytes = self._live_bytes + _bytes_of(changed) - _bytes_of(gone) - _bytes_of(replaced)
            if live_bytes > ACL_FILE_BYTES_MAX:
                raise CommandFailed("ERR", f"the users would take more than {ACL_FILE_BYTES_MAX} bytes")
            try:
                self._write(users, "".join([*(f"{_GONE}{user.name}\n" for user in gone), *(f"{user.line}\n" for user in changed)]))
            except OSError as error:
                raise CommandFailed("ERR", f"the users cannot be written: {error.strerror}") from None
            self.seen = self.turn.load(0) + 1
            self.turn.store(0, self.seen)
            self.users, self._live_bytes = users, live_bytes

    def _write(self, users: dict[str, User], lines: str) -> None:
        """Append what has changed, or write all anew if most of the file is outdated. Raises OSError."""
        data = lines.encode("utf-8", "surrogateescape")
        if self._read_bytes + len(data) > _OUTDATED_BYTES + 2 * self._live_bytes:
            write_users(self._path, users, syncs=False)
            status = self._path.stat()
            self._inode, self._read_bytes = status.st_ino, status.st_size
            return
        with open(self._path, "r+b") as file:
            # Over what somebody who was killed has left of a line.
            file.truncate(self._read_bytes)
            file.seek(self._read_bytes)
            file.write(data)
        self._read_bytes += len(data)

    @contextlib.contextmanager
    def _locked(self) -> Iterator[None]:
        fcntl.flock(self._handle, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self._handle, fcntl.LOCK_UN)

    def close(self) -> None:
        os.close(self._handle)
