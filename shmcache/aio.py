"""For asyncio: `shmcache.aio.Cache()`, and the client, `shmcache.aio.connect()`."""

from .cache.aio import Cache
from .client.aio import Client, Pipeline, connect
from .client.pubsub.pubsub_aio import PubSub

__all__ = ["Cache", "Client", "Pipeline", "PubSub", "connect"]
