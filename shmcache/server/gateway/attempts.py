"""Bounds how often the gateway repeats a request whose worker has died (docs/internals/gateway.md)."""

import os
from collections import Counter
from typing import TYPE_CHECKING, Self

from ..._engine import LOG_RUNNING_AT
from ...client.routing.exchange import Patience, Request
from ...errors import CommandFailed, OutcomeUnknown, ShmcacheError
from ...limits import RESP_DEATHS_MAX, RESP_LOSSES_MAX, RESP_TIMEOUT_S
from ...protocol.shm.names import region_name
from ...protocol.shm.regions import opened

if TYPE_CHECKING:
    from .connection import Connection
    from .gateway import Gateway

_NAMES_SHOWN = 8


def _running_request(instance: str, shard: int) -> int:
    """The id of the request that the shard's worker is executing, or has died in. 0: none."""
    try:
        with opened(region_name(instance, shard, "log")) as fd:
            return int.from_bytes(os.pread(fd, 8, LOG_RUNNING_AT), "little")
    except OSError, ShmcacheError:
        return 0


class Attempts(Patience):
    """A request that only waits in a dying worker's queue is not blamed for that death."""

    __slots__ = ("_client", "_deaths", "_gateway", "_losses")
    _gateway: "Gateway"
    _client: "Connection | None"
    _deaths: int
    _losses: Counter[int]
    """By shard."""

    @classmethod
    def of(cls, gateway: "Gateway", client: "Connection | None" = None, *, was_lost: bool = False) -> Self:
        """`was_lost`: the port has sent it in a frame of several clients, whose worker has died."""
        own = cls.after(RESP_TIMEOUT_S)
        own._gateway, own._client, own._deaths, own._losses = gateway, client, int(was_lost), Counter()
        return own

    def branch(self) -> Self:
        return self

    def gives_up(self, request: Request) -> ShmcacheError | None:
        gateway = self._gateway
        self._losses[request.shard] += 1
        self._deaths += _running_request(gateway.instance, request.shard) == request.number
        names = ", ".join([*dict.fromkeys(str(one[0]) for one in request.commands)][:_NAMES_SHOWN])
        if self._deaths >= RESP_DEATHS_MAX or self._losses[request.shard] >= RESP_LOSSES_MAX:
            gateway.log.error(
                "a request is refused, because workers die in it", commands=names, shard=request.shard
            )
            text = f"the worker of shard {request.shard} has died repeatedly during {names or 'the request'}"
        elif self._client is not None and self._client.has_hung_up and request.only_reads:
            text = f"the worker of shard {request.shard} has died, and the client has hung up"
        else:
            return None
        text += ", so it is not repeated"
        if request.only_reads:
            return CommandFailed("ERR", text)
        return OutcomeUnknown(f"{text}; it may or may not have been executed")
