"""Publishing and subscribing."""

from .pubsub import PubSub, PubSubThread
from .subscriber import Missed, PubSubMessage

__all__ = ["Missed", "PubSub", "PubSubMessage", "PubSubThread"]
