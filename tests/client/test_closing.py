"""Another thread may close a client at any point of a call."""

import pytest

import shmcache
from shmcache.client.routing.routes import LocalRoute
from shmcache.errors import Unavailable
from tests.support.instance import running_instance


@pytest.fixture(scope="module")
def url():
    with running_instance(workers=1) as instance:
        yield instance.url


@pytest.mark.parametrize("words", [("KEYS", "*"), ("SET", "key", "value")])
def test_a_call_whose_client_is_closed_meanwhile_raises_unavailable(url, monkeypatch, words):
    prepare = LocalRoute.prepare

    def prepare_and_close(*args, **options):
        yield from prepare(*args, **options)
        client.close()

    with shmcache.connect(url) as client, monkeypatch.context() as patch:
        patch.setattr(LocalRoute, "prepare", prepare_and_close)
        patch.setattr(LocalRoute, "ready", False)
        with pytest.raises(Unavailable, match="closed"):
            client.execute_command(*words)
