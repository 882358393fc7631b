"""`shmcache ... | head`."""

import os
import subprocess
import sys

import pytest

import shmcache
from tests.support.instance import running_instance


@pytest.fixture(scope="module")
def url():
    with running_instance() as instance, shmcache.connect(instance.url) as client:
        client.set("a", 1)
        yield instance.url


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("words", "code"),
    [("history", 0), ("stats -h", 0), ("stats --watch 0.1 --timeout inf", 0), ("snapshot export -", 1)],
)
def test_no_reader(url, words, code):
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe:
        command = [sys.executable, "-m", "shmcache.cli", *words.split(), "--url", url]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (code, b"")
