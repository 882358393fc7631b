import pytest

from tests.simulation import network


@pytest.fixture(autouse=True)
def end_simulation():
    with network.current:
        yield
