"""Who the clients of one gateway are, and whether they may do what they ask for."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ....errors import CommandFailed, ConfigError, ResponseError, ShmcacheError
from ....limits import REVOCATION_LOOK_S
from ...common.settings import GatewaySettings
from ..rows import Row, unknown
from . import sentinel_user
from .in_progress import has_lost
from .journal import Journal
from .shared import SharedUsers
from .users import DEFAULT, User

if TYPE_CHECKING:
    from ..clients import Clients
    from ..connection import Connection

NOAUTH: Final = ResponseError("NOAUTH", "Authentication required.")
HELLO_FIRST: Final = ResponseError(
    "NOAUTH",
    "HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate "
    "the client and select the RESP protocol version at the same time",
)
_WRONG: Final = ResponseError("WRONGPASS", "invalid username-password pair or user is disabled.")
_NO_PASSWORD: Final = CommandFailed(
    "ERR", "AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
)
_NO_FAILOVER: Final = ResponseError(
    "NOPERM", "a Sentinel port without a password starts no failover: set --resp-sentinel-password"
)
_DENIED: Final = {
    "key": "this user has no permissions to access one of the keys used as arguments",
    "channel": "this user has no permissions to access one of the channels used as arguments",
}
_NOBODY: Final = User("")


def _rights(user: User) -> bytes | None:
    return None if user.may_everything else user.for_scripts


class Guard:
    """The users of a gateway. `Connection` keeps `user` and `is_authenticated` for it."""

    def __init__(self, settings: GatewaySettings, roster: "Clients", log: Any) -> None:
        """Raises ConfigError."""
        self._shared = SharedUsers(Path(settings.folder), settings.instance, settings.users_turn)
        self._sentinel_users: dict[str, User] = {}
        if settings.sentinel or settings.sentinel_tls:
            self._sentinel_users = sentinel_user.load(Path(settings.folder), settings.instance)
        self._roster, self._log = roster, log
        self._protects: bool = settings.protected
        self.acl_file: str = settings.acl_file
        self.journal = Journal()
        self.turn = self._shared.turn
        self.seen = self._shared.seen
        self._applied = self.users
        """Those whose rules the clients have."""
        self._running: dict[int, list[list[Any]]] = {}
        self.failed = 0
        """AUTH with a wrong password, since the start."""

    @property
    def users(self) -> dict[str, User]:
        return self._shared.users

    @property
    def default(self) -> User:
        return self.users.get(DEFAULT, _NOBODY)

    def _user(self, client: "Connection", name: str) -> User:
        """Among the users of the client's port."""
        return (self._sentinel_users if client.is_sentinel else self.users).get(name, _NOBODY)

    # --- changes ------------------------------------------------------------------------------------
    def keep_up(self) -> None:
        """`follow`, if there is anything. The port compares the same word for each packet."""
        if self.turn.load(0) != self.seen:
            self.follow()

    def follow(self) -> None:
        """Take over what another gateway has changed."""
        try:
            self._shared.follow()
        except ConfigError as error:
            # The old rules stay in force; tried again when they change once more.
            self._shared.seen = self.turn.load(0)
            self._log.error("the ACL users cannot be read", reason=str(error))
        self._changed()

    async def watch(self) -> None:
        """With several gateways. Clients that only listen or wait bring no packet to notice a change by."""
        while True:
            await asyncio.sleep(REVOCATION_LOOK_S)
            self.keep_up()

    def change(self, how: Any) -> None:
        """As `SharedUsers.change`; also the clients of this gateway feel it."""
        self._shared.change(how)
        self._changed(asyncio.current_task())

    def _changed(self, author: object = None) -> None:
        """`author`: the task of the client that has made the change. It still gets its reply."""
        before, self._applied, self.seen = self._applied, self.users, self._shared.seen
        affected = []
        # Only Python logs a client in as another user than the default one.
        clients = self._roster.known if self.users.get(DEFAULT) is before.get(DEFAULT) else self._roster.all()
        for client in list(clients.values()):
            former, user = before.get(client.user, _NOBODY), self.users.get(client.user)
            if client.is_sentinel or user is former:
                continue
            if user is not None:
                client.refresh()
            if user is None or self.needs_login(client) or _rights(user) not in (None, _rights(former)):
                affected.append((client, former))
        if affected:
            self._end_lost(affected, author)
            # The port may have passed commands by the former rules that Python has not begun yet.
            asyncio.get_running_loop().call_later(REVOCATION_LOOK_S, self._end_lost, affected)

    def _end_lost(self, affected: list[tuple["Connection", User]], author: object = None) -> None:
        """Close the clients whose user is deleted, or has lost a permission that they are using."""
        for client, former in affected:
            if client.is_closed:
                continue
            is_author = author is not None and client.task is author
            user = _NOBODY if self.needs_login(client) else self.users.get(client.user)
            running = [] if is_author else self._running.get(client.id, [])
            if user is None or has_lost(client, former, user, running):
                (client.close_after_reply if is_author else client.abort)()

    @contextlib.contextmanager
    def running(self, client: "Connection", commands: list[list[Any]]) -> Iterator[None]:
        """While Python has commands that have passed their check, and may wait."""
        self._running[client.id] = commands
        try:
            yield
        finally:
            del self._running[client.id]

    def rights(self, client: "Connection") -> bytes | None:
        """What the port checks a client's commands against; None if it may do everything."""
        return _rights(self._user(client, client.user))

    # --- clients ------------------------------------------------------------------------------------
    def first_logins(self) -> list[tuple[bool, bytes | None]]:
        """For a new client of a data port, and of a Sentinel port: whether it must log in, and its `rights`."""
        users = (self.default, self._sentinel_users.get(DEFAULT, _NOBODY))
        return [(not user.is_open, _rights(user)) for user in users]

    @property
    def is_protected(self) -> bool:
        """Whether the data ports refuse clients of other hosts."""
        return self._protects and self.default.is_open

    def log_out(self, client: "Connection") -> None:
        """RESET."""
        self.keep_up()
        client.user, client.is_authenticated = DEFAULT, self._user(client, DEFAULT).is_open

    def needs_login(self, client: "Connection") -> bool:
        return not client.is_authenticated and not self._user(client, DEFAULT).is_open

    def login(self, client: "Connection", name: bytes | None, password: bytes, command: str) -> None:
        """AUTH, or HELLO with AUTH. Raises ResponseError; then the client stays who it was."""
        self.keep_up()
        if name is None and self._user(client, DEFAULT).needs_no_password:
            raise _NO_PASSWORD
        text = DEFAULT if name is None else name.decode("utf-8", "surrogateescape")
        # Whether a name exists cannot be told from the time that the answer takes.
        if not self._user(client, text).accepts(password):
            self.failed += 1
            self._note(client, "auth", command, text)
            if self.failed & (self.failed - 1) == 0:
                self._log.warning("a client gave a wrong password", client=client.peer, user=text[:64], failures=self.failed)
            raise _WRONG
        client.user, client.is_authenticated = text, True
        client.refresh()

    def _note(self, client: "Connection", reason: str, what: str, user: str) -> None:
        from ..commands.client_commands import line

        context = "multi" if client.queued is not None or client.is_in_exec else "toplevel"
        self.journal.add(reason, context, what, user, line(client), time.time())

    # --- checks -------------------------------------------------------------------------------------
    def refusal(self, client: "Connection", row: Row, args: list[Any]) -> ShmcacheError | None:
        """Why a client may not do this; None if it may. The number of arguments must be right."""
        if self.needs_login(client):
            return None if "no_auth" in row.flags else NOAUTH
        found = self._user(client, client.user).denial(row, args)
        if found is None:
            return None
        kind, what = found
        if client.is_sentinel:
            return _NO_FAILOVER if what == "sentinel|failover" else unknown(args)
        self._note(client, kind, what, client.user)
        return ResponseError("NOPERM", _DENIED.get(kind) or f"this user has no permissions to run the '{what}' command")

    def close(self) -> None:
        self._shared.close()
