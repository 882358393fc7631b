"""The etcd that tests share if they do not harm it. Each test has a cluster name of its own."""

import pytest

from tests.simulation.conftest import end_simulation as end_simulation
from tests.support.etcd import etcd_cluster


@pytest.fixture(scope="session")
def etcd():
    with etcd_cluster() as cluster:
        cluster.wait_ready()
        yield cluster
