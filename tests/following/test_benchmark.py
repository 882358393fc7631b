"""`shmcache bench import` follows a Redis under load and cuts over."""

import json

import pytest

from tests.support.words import shmcache


@pytest.mark.slow
def test_it_measures_the_lag_and_the_pause(redis_server_program):
    done = shmcache("bench", "import", "--rows", "set", "--keys", 500, "--seconds", 0.1, "--json")
    assert done.returncode == 0, done.stderr
    *lags, pause = json.loads(done.stdout)["rows"]
    assert [row["peer"] for row in lags] == ["Redis replica"] * 2
    assert all(row["value"] > 0 for row in (*lags, pause))
