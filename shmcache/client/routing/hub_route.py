"""The route to the pub/sub hub of an instance."""

import contextlib
from collections.abc import Generator, Iterable
from typing import Any

from ...errors import CacheTimeout, InstanceNotFound, ProtocolError, Unavailable
from ...limits import MESSAGE_BYTES_MAX
from ...protocol.shm.directory import DirectorySnapshot, Trait
from ...protocol.wire.channels import seen_from
from ...protocol.wire.streams import stream_path
from .endpoints import DATA, MEMORY_HUB, UNIX, marked
from .exchange import Deadline, Probes, Request, Step, Target, calling, exchange, sole
from .routes import AnyRoute, LocalRoute, RouterRoute


class HubRoute:
    """Where the hub of a route's instance is: in the directory on this host, else the router tells."""

    epoch = 0
    message_bytes = MESSAGE_BYTES_MAX
    """The hub itself says what is too long."""

    def __init__(self, route: AnyRoute) -> None:
        self.where = f"the hub of {route.where}"
        self._route = route
        self.sees_workers = isinstance(route, LocalRoute)
        self._remote: tuple[str, str] | None = None
        self._is_doubtful = False
        """Whether `prepare` asks the router again. Concurrent calls go on using `_remote`."""
        self._latest: tuple[DirectorySnapshot | None, Target | None] = None, None

    @property
    def messages(self) -> str:
        """Endpoint of the messages. After `prepare`."""
        if self._route.memory is not None:
            return MEMORY_HUB
        if isinstance(self._route, LocalRoute):
            return UNIX + stream_path(self._route.attach().snapshot.hub_endpoints[1])
        assert self._remote is not None
        return self._remote[1]

    @property
    def ahead_us(self) -> int:
        return self._route.ahead_us

    @property
    def set_epoch(self) -> int | None:
        return None if self.sees_workers else self._route.set_epoch

    def search(self) -> Probes | None:
        return self._route.search()

    def _follow(self, route: RouterRoute) -> Target | None:
        """In a cluster: the hub of the node that the route uses now."""
        router = route.target(0)
        node = router and router.node
        answer = node and node.answer
        if not router or not node or not answer or len(answer.hub) != 2:
            return None
        control, messages = (
            marked(seen_from(one, node.address), DATA, node.server_key, router.epoch) for one in answer.hub
        )
        self._remote = control, messages
        return router._replace(endpoint=control)

    def target(self, slot: int, flags: int = 0) -> Target | None:
        if self._route.memory is not None:
            return Target(MEMORY_HUB, (1, 1))
        if isinstance(self._route, LocalRoute):
            try:
                snapshot = self._route.attach().snapshot
            except InstanceNotFound, Unavailable:
                return None
            seen, target = self._latest
            if snapshot is not seen:
                target = self._target_in(snapshot)
                self._latest = snapshot, target
            return target
        if self._route.nodes is not None:
            return self._follow(self._route)
        return None if self._remote is None else Target(self._remote[0], (0, 0))

    def _target_in(self, snapshot: DirectorySnapshot) -> Target | None:
        if not snapshot.hub_pid or not snapshot.hub_endpoints:
            return None
        return Target(
            UNIX + stream_path(snapshot.hub_endpoints[1]), (snapshot.hub_pid, snapshot.hub_generation)
        )

    def fits(self, plan: int, flags: int) -> bool:
        return True

    def wrote(self, request: Request, *, forwarded: bool, is_late: bool) -> None:
        """Hubs have ways of their own to each other."""

    def forget(self) -> None:
        """It did not answer: ask the router again where it is."""
        if self.set_epoch is None:
            self._is_doubtful = True

    def revive(self, deadline: Deadline) -> Iterable[Step]:
        yield from self._route.revive(deadline)
        if isinstance(self._route, LocalRoute) and self._route.ready:
            yield from _start_hub(self._route, deadline)
        elif not self.sees_workers and self.set_epoch is None:
            # After a restart the hub may have other ports. Without an answer, the request ends as unsent.
            self.forget()
            with contextlib.suppress(CacheTimeout, Unavailable):
                yield from self.prepare(deadline)

    def prepare_subscriber(self, deadline: Deadline) -> Generator[Step, Any]:
        """As `prepare`. A subscriber sends no request that would show that the server was killed."""
        yield from self._route.revive(deadline)
        yield from self.prepare(deadline)

    def recheck(self, deadline: Deadline) -> Generator[Step, Any]:
        """In a cluster: look for a failover, which a subscriber's connection does not show."""
        assert isinstance(self._route, RouterRoute)
        yield from self._route.find(deadline)
        yield from self.prepare(deadline)

    def prepare(self, deadline: Deadline) -> Generator[Step, Any]:
        """Find the hub. Raises Unavailable if the instance has none."""
        route = self._route
        if route.memory is not None:
            return
        if isinstance(route, LocalRoute):
            yield from route.prepare(deadline)
            self.where = f"the hub of {route.where}"
            yield from _start_hub(route, deadline)
            if not route.attach().snapshot.hub_endpoints:
                raise Unavailable(f"pub/sub is turned off at {route.where} (--no-channels)")
            return
        if route.nodes is not None:
            yield from route.prepare(deadline)
            if route.nodes is not None:
                if self._follow(route) is None:
                    raise Unavailable(f"no node at {route.where} offers pub/sub to other hosts at present")
                return
            self._is_doubtful = True
        if self._remote is not None and not self._is_doubtful:
            return
        request = calling("channels")
        yield from exchange(route, [request], deadline)
        answer = sole(request)
        if isinstance(answer, dict) and answer.get("in_cluster"):
            route.forget()
            yield from route.prepare(deadline)
            return (yield from self.prepare(deadline))
        endpoints = answer.get("endpoints") if isinstance(answer, dict) else None
        if endpoints == []:
            raise Unavailable(f"the instance at {route.where} does not offer pub/sub to other hosts")
        if (
            not isinstance(endpoints, list)
            or len(endpoints) != 2
            or not all(isinstance(e, str) for e in endpoints)
        ):
            raise ProtocolError("malformed reply to the request for the hub's address")
        control, messages = (seen_from(endpoint, route.endpoint) for endpoint in endpoints)
        self._remote, self._is_doubtful = (marked(control, DATA, None), messages), False


def _start_hub(route: LocalRoute, deadline: Deadline) -> Generator[Step, Any]:
    """A background server starts its hub when it is asked to. The directory tells whether it did."""
    attachment = route.attachment
    if (
        attachment
        and not attachment.snapshot.hub_endpoints
        and Trait.BACKGROUND in attachment.directory.traits
    ):
        request = calling("administer", words=["START", "HUB"])
        yield from exchange(route, [request], deadline)
        if isinstance(request.outcome, Unavailable | CacheTimeout):
            raise request.outcome
