"""Asks Sentinels for the address of a primary."""

import contextlib
import os
from typing import Any, Final

from shmcache.errors import ConfigError, NotAuthorized, ShmcacheError
from shmcache.limits import FOLLOW_PROBE_TIMEOUT_S

from .redis_node import Address, Node, as_dict

_PASSWORD: Final = "REDIS_SENTINEL_AUTH"


def refuse_sentinel(address: Address, info: dict[str, Any]) -> None:
    """Raises ConfigError if this INFO is a Sentinel's, which has no keys."""
    if "sentinel_masters" in info:
        names = ", ".join(str(info[f"master{number}"]["name"]) for number in range(info["sentinel_masters"]))
        raise ConfigError(
            f"{address.shown} is a Sentinel: name its primary with --sentinel (it has: {names})"
        )


class Sentinels:
    """The given Sentinel and those that it knows. The URL's credentials are the primary's."""

    def __init__(self, address: Address, name: str) -> None:
        """Raises ConfigError, NotAuthorized, Unavailable."""
        self._address, self._name, self._epoch = address, name, -1
        self._nodes = {(address.host, address.port): (first := self._login())}
        self.primary = address
        try:
            self._ask(first)
        except BaseException:
            self.close()
            raise

    def _login(self) -> Node:
        """A Sentinel has a password of its own, none, or the primary's."""
        password = os.environ.get(_PASSWORD, "")
        for login in [password] if password else ["", None]:
            address = self._address.of_sentinel(login)
            node = Node(address, FOLLOW_PROBE_TIMEOUT_S)
            try:
                node.call("PING")
                return node
            except NotAuthorized as error:
                node.close()
                refusal = error
        raise NotAuthorized(f"{refusal} (the Sentinel's password can be in {_PASSWORD})")

    def _ask(self, node: Node) -> None:
        # After a promotion, MASTER has the new epoch but still the old address.
        questions = ("MASTER", "GET-MASTER-ADDR-BY-NAME", "SENTINELS")
        about, place, others = node.pipeline([("SENTINEL", word, self._name) for word in questions])
        if place is None or "unknown command" in str(place):
            raise ConfigError(self._unknown(node, place))
        host, port = node.checked(place)
        if (epoch := int(as_dict(node.checked(about))["config-epoch"])) > self._epoch:
            self._epoch, self.primary = epoch, self._address.sibling(host.decode(), int(port))
        for other in map(as_dict, node.checked(others)):
            if (at := (other["ip"], int(other["port"]))) not in self._nodes:
                self._nodes[at] = Node(node.address.sibling(*at), FOLLOW_PROBE_TIMEOUT_S)

    def _unknown(self, node: Node, reply: Any) -> str:
        if reply is not None:
            return f"{node.address.shown} is not a Sentinel: remove --sentinel"
        names = ", ".join(as_dict(one)["name"] for one in node.call("SENTINEL", "MASTERS")) or "none"
        return f"{node.address.shown} monitors no primary named {self._name!r}; it has: {names}"

    def locate(self) -> Address:
        """The primary of the newest failover that any Sentinel reports."""
        for node in list(self._nodes.values()):
            with contextlib.suppress(ShmcacheError):
                self._ask(node)
        return self.primary

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()
