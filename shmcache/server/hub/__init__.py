"""The hub: pub/sub messages of one instance (docs/guides/pubsub.md).

The engine's `HubCore` numbers, matches and keeps messages, and serves the stream socket. This package has the rest:
`listener` holds the ZeroMQ sockets, `backlogs` bounds their queues, `requests` answers control calls,
`keyevents` turns the write logs into messages,
`upstream` links the hub to another instance's, `sets` to those of a cluster's other replica sets (both by a
`connection`), and `near` tells near caches which of their copies have ended.

After the hub's death, subscribers connect again by themselves and are told that they may have missed messages.
"""

from .process import main as main
