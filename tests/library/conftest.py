"""One instance for each module, with two I/O threads and a Unix socket."""

import contextlib

import pytest

from tests.support.instance import running_instance
from tests.support.library import LocalWire


@pytest.fixture(scope="module")
def instance(tmp_path_factory):
    path = tmp_path_factory.mktemp("socket") / "redis.sock"
    with running_instance(
        workers=2, resp=f"127.0.0.1:0,unix://{path}", resp_threads=2, memory="256MB"
    ) as found:
        found.socket_path = path
        yield found


@pytest.fixture
def connect(instance):
    """Opens connections through the library. The instance has only k = v."""
    with contextlib.ExitStack() as opened:

        def connect(*first, **options):
            return opened.enter_context(LocalWire(instance.resp_port, *first, **options))

        connect("FLUSHALL", "SET k v", greets=False)
        yield connect
