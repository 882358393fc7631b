"""The wheel that the tests of this directory install, and the earlier releases."""

import pytest

from tests.support.releases import LATEST, RELEASES, cases, output, release_python
from tests.support.wheels import shared_wheel


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    return shared_wheel(tmp_path_factory)


@pytest.fixture(scope="module", params=cases(*RELEASES))
def old(request: pytest.FixtureRequest) -> str:
    """A Python that has the release."""
    python = release_python(request.param)
    assert request.param in output(python, "import shmcache._engine as engine; print(engine.__file__)")
    return python


@pytest.fixture(scope="module", params=cases(LATEST))
def previous(request: pytest.FixtureRequest) -> str:
    """A Python that has the only release whose servers run beside ours."""
    return release_python(request.param)
