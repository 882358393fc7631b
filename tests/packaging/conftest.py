"""The wheel that the tests of this directory install."""

import pytest

from tests.support.wheels import shared_wheel


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    return shared_wheel(tmp_path_factory)
