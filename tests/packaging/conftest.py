"""The wheel that the tests of this directory install, and the previous release."""

import pytest

from tests.support.releases import LATEST, cases, output, release_python
from tests.support.wheels import shared_wheel


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    return shared_wheel(tmp_path_factory)


@pytest.fixture(scope="module", params=cases(LATEST))
def previous(request: pytest.FixtureRequest) -> str:
    """A Python that has the previous release."""
    python = release_python(request.param)
    assert request.param in output(python, "import shmcache._engine as engine; print(engine.__file__)")
    return python
