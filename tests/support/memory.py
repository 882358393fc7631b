"""A `memory://` cache in the place of a running instance, so that one test serves both."""

import contextlib
import os
import uuid
from types import SimpleNamespace
from unittest import mock

from shmcache.client.routing.memory import memory_instance

MEMORY = "memory://"
"""The parameter of such a case. tests/conftest.py drops it for `tcp` and for tests marked `needs_server`."""


@contextlib.contextmanager
def memory_cache():
    name = uuid.uuid4().hex
    with mock.patch.dict(os.environ, SHMCACHE_MEMORY="32MB"):
        memory_instance(name).shard()
    try:
        yield SimpleNamespace(url=f"memory://{name}")
    finally:
        memory_instance(name).reset()
