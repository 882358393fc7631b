"""Publishing and subscribing."""

from .pubsub import Missed, PubSub, PubSubThread

__all__ = ["Missed", "PubSub", "PubSubThread"]
