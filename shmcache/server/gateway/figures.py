"""The figures of a gateway process, told at a unix socket of its own: a line comes, a line of JSON goes."""

import asyncio
import hashlib
import json
import socket
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from ...limits import LISTED_CLIENTS_MAX
from ...protocol.connections.socket_files import private_socket
from ..common.paths import figures_path
from ..common.stats import process_stats
from .commands.client_commands import fields_of, in_slices

if TYPE_CHECKING:
    from .gateway import Gateway

_REQUEST_BYTES_MAX: Final = 4_096
_WAIT_S_MAX: Final = 5.0
_LOOKS: Final = 16


class Figures:
    """CONFIG RESETSTAT sets a gateway's counters to 0; what they had counted before is kept here, for those who must not see them fall."""

    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._before: dict[str, int] = {}
        self._digest = -1, ""
        self._server: asyncio.Server | None = None
        self._lately: deque[tuple[float, int, int, int]] = deque(maxlen=_LOOKS)

    def look(self) -> None:
        """To be called once a second."""
        gateway = self._gateway
        gateway.count()
        self._lately.append((gateway.loop.time(), gateway.commands, gateway.bytes_in, gateway.bytes_out))

    def rates(self) -> tuple[float, float, float]:
        """Commands, KB received and KB sent a second, lately."""
        first, last = self._lately[0], self._lately[-1]
        seconds = last[0] - first[0] or 1.0
        commands, received, sent = (after - before for before, after in zip(first[1:], last[1:], strict=True))
        return commands / seconds, received / 1024 / seconds, sent / 1024 / seconds

    def _counted(self) -> dict[str, int]:
        gateway = self._gateway
        gateway.count()
        return {
            "connections": gateway.connections,
            "rejected": gateway.rejected,
            "commands": gateway.commands,
            "errors": sum(gateway.errors.values()),
            "bytes_in": gateway.bytes_in,
            "bytes_out": gateway.bytes_out,
        }

    def reset(self) -> None:
        """Begin anew."""
        gateway = self._gateway
        self._before = self._totals()
        gateway.commands = gateway.connections = gateway.rejected = gateway.bytes_in = gateway.bytes_out = 0
        gateway.unread = 0
        gateway.errors.clear()
        gateway.guard.journal.counts.clear()
        self._lately.clear()
        self.look()

    def _totals(self) -> dict[str, int]:
        return {name: count + self._before.get(name, 0) for name, count in self._counted().items()}

    def told(self) -> dict[str, Any]:
        """All of them; docs/reference/metrics.md describes them."""
        gateway = self._gateway
        return {
            "gateway": gateway.settings.number,
            **self._totals(),
            "waited_us": int(gateway.waited_s * 1e6),
            "clients": len(gateway.clients),
            "clients_max": gateway.clients_max,
            "fast_clients": len(gateway.clients),
            "blocked": gateway.blocked_clients,
            "process": process_stats(),
            "users_digest": self._users_digest(),
        }

    def _users_digest(self) -> str:
        """`doctor` compares it between the nodes of a set. It has 16 bits, too few to confirm a guessed password."""
        guard = self._gateway.guard
        guard.keep_up()
        if self._digest[0] != guard.seen:
            lines = sorted(user.line for user in guard.users.values())
            self._digest = guard.seen, hashlib.sha256("\n".join(lines).encode(errors="surrogateescape")).hexdigest()[:4]
        return self._digest[1]

    async def _client_list(self) -> str:
        """The fields of CLIENT LIST as JSON. It is encoded in slices, so that clients are served meanwhile."""
        clients, rows = list(self._gateway.clients.values()), []
        async for some in in_slices(self._gateway, clients[:LISTED_CLIENTS_MAX]):
            rows += [json.dumps(fields_of(*pair)) for pair in some]
        count = len(rows) + len(clients[LISTED_CLIENTS_MAX:])
        return f'{{"clients": {count}, "client_list": [{", ".join(rows)}]}}'

    async def listen(self) -> None:
        """Raises OSError, ConfigError."""
        settings = self._gateway.settings
        path, gid = figures_path(settings.folder, settings.instance, settings.number), settings.gid
        path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        with private_socket(path, gid):
            listener.bind(str(path))
        self._server = await asyncio.start_unix_server(self._answer, sock=listener, limit=_REQUEST_BYTES_MAX)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = await asyncio.wait_for(reader.readline(), _WAIT_S_MAX)
            answer = await self._client_list() if request == b"clients\n" else json.dumps(self.told())
            writer.write(answer.encode() + b"\n")
            await asyncio.wait_for(writer.drain(), _WAIT_S_MAX)
        except (TimeoutError, OSError, ValueError):
            pass
        finally:
            writer.close()

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            settings = self._gateway.settings
            self._server.close()
            figures_path(settings.folder, settings.instance, settings.number).unlink(missing_ok=True)
