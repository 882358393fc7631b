"""Publishing and subscribing."""

from .pubsub import PubSub, PubSubThread
from .subscriber import Missed

__all__ = ["Missed", "PubSub", "PubSubThread"]
