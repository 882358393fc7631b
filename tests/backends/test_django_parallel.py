"""The workers of `manage.py test --parallel` have their own keys, as they have their own databases."""

import subprocess
import sys

import pytest

from tests.support.words import environment

SETTINGS = """
import multiprocessing
multiprocessing.set_start_method({method!r}, force=True)
SECRET_KEY = "secret"
CACHES = {{
    "default": {{"BACKEND": "shmcache.django.Cache", "LOCATION": {url!r}}},
    "prefixed": {{"BACKEND": "shmcache.django.Cache", "LOCATION": {url!r}, "OPTIONS": {{"prefix": "p:"}}}},
}}
"""
TESTS = """
import os, pathlib, time
from django.core.cache import caches
from django.test import SimpleTestCase

# Made before the workers fork.
BACKENDS = [caches["default"], caches["prefixed"]]

def meet(step):
    pathlib.Path(f"{step}-{os.getpid()}").touch()
    until = time.monotonic() + 60
    while len(list(pathlib.Path().glob(f"{step}-*"))) < 2:
        assert time.monotonic() < until
        time.sleep(0.01)

class One(SimpleTestCase):
    clears = True

    def test(self):
        for cache in BACKENDS:
            cache.set("user", os.getpid())
        meet("set")
        seen = [cache.get("user") for cache in BACKENDS]
        meet("read")
        for cache in BACKENDS if self.clears else ():
            cache.clear()
        meet("cleared")
        self.assertEqual(seen, [os.getpid()] * 2)
        self.assertEqual([cache.has_key("user") for cache in BACKENDS], [not self.clears] * 2)

class Other(One):
    clears = False
"""


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.slow)])
def test_workers_do_not_share_keys(instance, tmp_path, method):
    (tmp_path / "settings.py").write_text(SETTINGS.format(method=method, url=instance.url))
    (tmp_path / "test_users.py").write_text(TESTS)
    command = [sys.executable, "-m", "django", "test", "--parallel", "2", "--settings", "settings"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=200
    )
    assert done.returncode == 0, done.stderr
    assert "Ran 2 tests" in done.stderr
