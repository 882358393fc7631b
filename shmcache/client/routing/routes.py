"""Where the shards are: from the directory region on this host, or through a router.

Both are shared by all threads of a client: what changes is replaced whole. There is no lock: any line of Python may be interrupted by a signal's
handler or a finalizer that calls the same client, and would wait for itself. Two threads may map an instance at once; the last one's mapping stays.
"""

from .local_route import Attachment, LocalRoute
from .router_route import RouterRoute

__all__ = ["AnyRoute", "Attachment", "LocalRoute", "RouterRoute"]

AnyRoute = LocalRoute | RouterRoute
