"""The servers that a module's tests share."""

import pytest

from tests.client.faults.rig import running_servers
from tests.security.conftest import keys as keys


@pytest.fixture(scope="module")
def servers(keys):
    """With two routing threads, a new connection often reaches another thread than the broken one."""
    with running_servers(keys, workers=2, router_threads=8, memory="256MB") as found:
        yield found
