"""Blocking commands that cannot be parked in a worker: it has ended, or writes are forwarded.

They wait as those of a remote client do. `block` serves the commands that wait for replicas or the disk.
"""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any

from ...client.requests.blocking_commands.waiting import waiting_steps
from ...client.requests.session import Session
from ...errors import ReadOnly, ResponseError, ShmcacheError, Unblocked
from ...limits import RESP_ROLE_POLL_MS
from .connection import Connection


class Withdrawn(ShmcacheError):
    """The gateway stops. The command has taken nothing, and gets no reply, so that its client reconnects."""


async def wait(client: Connection, args: list[Any], *, was_recalled: bool) -> Any:
    """The command's result. `was_recalled`: it was parked when the role changed. Raises ShmcacheError."""
    gateway = client.gateway
    took_writes = was_recalled or gateway.route.takes_writes
    try:
        is_down = gateway.node is not None and gateway.node.is_down
        if was_recalled and (client.is_closing or is_down or not gateway.route.takes_writes):
            raise Unblocked.by_demotion()
        return await _tries(client, tuple(args))
    except (ReadOnly, Unblocked) as error:
        if not took_writes or gateway.settings.resp_cluster:
            raise
        # As in Redis, the connection closes. Sentinel clients repeat a command that gets READONLY.
        client.close_after_reply()
        raise (Unblocked.by_demotion() if gateway.node is None else gateway.node.not_primary()) from error


async def block(client: Connection, work: Coroutine[Any, Any, Any]) -> Any:
    """The result of `work`, or None if CLIENT UNBLOCK ends it. Raises ShmcacheError."""
    gateway = client.gateway
    took_writes = gateway.route.takes_writes
    ended: asyncio.Future[bool] = gateway.loop.create_future()
    task = gateway.loop.create_task(work)
    gateway.blocked[client.id] = ended.set_result
    try:
        while not task.done():
            await asyncio.wait((task, ended), timeout=RESP_ROLE_POLL_MS / 1000, return_when=asyncio.FIRST_COMPLETED)
            gateway.attachment()
            if task.done():
                break
            if client.has_hung_up or client.is_closing or (took_writes and not gateway.route.takes_writes):
                # As in Redis, the connection closes when the instance becomes a replica.
                client.close_after_reply()
                raise Unblocked.by_demotion()
            if ended.done() and ended.result():
                raise ResponseError("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")
            if ended.done():
                return None
        return task.result()
    finally:
        gateway.blocked.pop(client.id, None)
        task.cancel()


async def _tries(client: Connection, args: tuple[Any, ...]) -> Any:
    gateway = client.gateway
    ended: asyncio.Future[bool] = gateway.loop.create_future()
    steps = waiting_steps(args, Session(gateway.route, gateway.hub, gateway.write_options))
    result: Any = None
    try:
        while True:
            step = steps.send(result)
            if not isinstance(step, Generator):
                # A try is never interrupted: it may have taken an element.
                result = await _try(client, step)
                continue
            if client.has_hung_up:
                client.abort()
            gateway.blocked[client.id] = ended.set_result
            task = gateway.loop.create_task(gateway.run(step))
            try:
                await asyncio.wait((task, ended, gateway.stopping), return_when=asyncio.FIRST_COMPLETED)
            finally:
                task.cancel()
            if gateway.stopping.done():
                raise Withdrawn("the server is stopping")
            if ended.done():
                break
            result = task.result()
    except StopIteration as stop:
        return stop.value
    finally:
        gateway.blocked.pop(client.id, None)
        steps.close()
    if client.is_closing:
        raise Unblocked.by_demotion()
    return ResponseError("UNBLOCKED", "client unblocked via CLIENT UNBLOCK") if ended.result() else None


async def _try(client: Connection, args: Any) -> Any:
    try:
        return await client.gateway.ask(*args)
    except ShmcacheError as error:
        if isinstance(error, ReadOnly):
            return error
        raise
