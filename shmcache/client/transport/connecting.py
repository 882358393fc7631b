"""Makes a `Connection` with the kind of link that its endpoint needs."""

import time
from collections.abc import Callable
from functools import partial

from ...protocol.connections.host_addresses import resolved
from ..routing.access import Access
from ..routing.endpoints import PROBE, unmarked
from .budget import BUDGET
from .connection import Connection
from .links import PlainLink, SocketLink


def new_connection(endpoint: str, access: Access | None) -> Connection[SocketLink]:
    """Its attempts take the addresses of the host in turn."""
    (name, use, _), is_local = unmarked(endpoint), not endpoint.startswith("tcp://")
    opener: Callable[[str, bytes], SocketLink] = partial(PlainLink, name)
    if access is not None and not is_local:
        from .curve_link import curve_opener

        opener = curve_opener(endpoint, access)

    def open_link(token: bytes, attempt: int) -> SocketLink:
        addresses = resolved(name)
        address = addresses[attempt % len(addresses)]
        try:
            return opener(address, token)
        except OSError:
            BUDGET.note_failure()
            raise

    # The nodes of a cluster are checked by their topology, and a hub's endpoint has a mark too.
    router = "" if is_local or use else name
    return Connection(open_link, time.monotonic, is_probe=use == PROBE, is_local=is_local, router=router)
