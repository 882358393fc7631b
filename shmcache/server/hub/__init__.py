"""The hub: pub/sub messages of one instance (docs/guides/pubsub.md). It owns the channels, who listens to them, and messages that are kept for late subscribers.

When it dies, subscribers connect again by themselves, and are told that they may have missed messages.

`table` knows who listens, `replay` keeps messages, `core` numbers and sends, `requests` answers, `keyevents` makes messages of the write log, `upstream`
joins the hub to the one of another instance. `near` tells near caches which of their copies have ended.
"""

from .process import main as main
