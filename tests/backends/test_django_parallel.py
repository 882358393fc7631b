"""Django's tests have their own keys, as they have their own database. So has each worker of `--parallel`."""

import subprocess
import sys

import pytest

import shmcache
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


@pytest.mark.slow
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


SITE = """
import sys, django
from django.core.cache import cache
django.setup()
cache.set("user", "of the site") if sys.argv[1] == "set" else print(cache.get("user"))
"""
EARLY_APP = """
from django.apps import AppConfig
from django.core.cache import cache

class Config(AppConfig):
    name = "early"

    def ready(self):
        cache.get("user")
"""
CLEARING = """
from django.core.cache import cache
from django.test import SimpleTestCase

class Clearing(SimpleTestCase):
    def test(self):
        self.assertIsNone(cache.get("user"))
        cache.clear()
        cache.set("user", "of a test")
        self.assertEqual(cache.get("user"), "of a test")
"""
OWN_RUNNER = (
    "import django; django.setup(); from django.core.management import call_command; call_command('test')"
)


@pytest.mark.slow
@pytest.mark.parametrize("runner", [["-m", "django", "test"], ["-c", OWN_RUNNER]], ids=["command", "script"])
def test_the_test_runner_leaves_the_running_site_alone(instance, tmp_path, runner):
    settings = SETTINGS.format(method="fork", url=instance.url) + 'INSTALLED_APPS = ["early.Config"]'
    for name, text in {"settings": settings, "early": EARLY_APP, "test_clearing": CLEARING}.items():
        (tmp_path / f"{name}.py").write_text(text)

    def python(*words):
        variables = environment() | {"DJANGO_SETTINGS_MODULE": "settings"}
        done = subprocess.run(
            [sys.executable, *words], cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=200
        )
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    python("-c", SITE, "set")
    with shmcache.connect(instance.url) as client:
        before = sorted(client.keys("*"))
        assert "Ran 1 test" in python(*runner)
        assert sorted(client.keys("*")) == before
    assert python("-c", SITE, "get") == "of the site\n"
