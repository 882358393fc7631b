"""What a user is told about an auto-started instance that is already running, and about its values."""

import asyncio
import datetime
import os
import shutil

import numpy as np
import pytest

import shmcache
import shmcache.aio
import shmcache.server
from tests.support.words import in_process


class Trap:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return os.mkdir, (self.path,)


@pytest.mark.slow
def test_get_prints_cached_values(name, url, capsys, tmp_path):
    values = {
        "1.5": 1.5,
        "None": None,
        "7": 7,
        "12": "12",
        "bytes": b"bytes",
        "{'on': datetime.date(2024, 1, 2), 'at': (1, 2)}": {"on": datetime.date(2024, 1, 2), "at": (1, 2)},
        "array([1., 2.])": np.array([1.0, 2.0]),
    }
    with shmcache.Cache(url, start=True) as cache, shmcache.connect(url, start=True) as client:
        for text, value in values.items():
            cache.set("key", value, tags=["tag"] if text == "7" else ())
            assert in_process(capsys, "get", "key", "--name", name).stdout.decode() == text + "\n"
        cache.set("key", Trap(str(tmp_path / "ran")))
        # `set` may load its own pickle, to check that it is readable.
        shutil.rmtree(tmp_path / "ran", ignore_errors=True)
        assert in_process(capsys, "get", "key", "--name", name).stdout.startswith(b"<pickle of ")
        assert not (tmp_path / "ran").exists()
        cache.set("key", [1.5, 2.5])
        client.set("key", client.get("key")[:-3])
        assert b"cannot be decoded" in in_process(capsys, "get", "key", "--name", name).stdout


def test_get_raw_prints_the_stored_bytes(name, url, capfdbinary):
    from shmcache.cli.keys import get

    with shmcache.Cache(url, start=True) as cache, shmcache.connect(url, start=True) as client:
        cache.set("key", 1.5)
        get("key", raw=True, url=url)
        assert capfdbinary.readouterr().out == client.get("key") + b"\n"


@pytest.mark.slow
def test_ignored_variables_are_logged(name, url, monkeypatch, caplog, tmp_path):
    def as_new_process():
        monkeypatch.setattr("shmcache.client.routing.ignored_options._checked", {})
        caplog.clear()

    async def ping():
        async with shmcache.aio.connect(url, start=True) as client:
            await client.ping()

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHMCACHE_LOST_WRITES_FOLDER", "lost")
    with shmcache.Cache(url, start=True) as first:
        first.set("key", 1)
        assert not caplog.messages
        as_new_process()
        for variable, same in (("MEMORY", "16384KB"), ("WORKERS", "1"), ("SERVICE_HOST", "of Kubernetes")):
            monkeypatch.setenv(f"SHMCACHE_{variable}", same)
        asyncio.run(ping())
        assert not caplog.messages
        for variable, other in (("MEMORY", "8GB"), ("RESP_PASSWORD", "hidden"), ("POLICY", "nonsense")):
            monkeypatch.setenv(f"SHMCACHE_{variable}", other)
        as_new_process()
        for _ in range(2):
            with shmcache.Cache(url, start=True) as second:
                assert second.get("key") == 1
        (message,) = caplog.messages
        for text in ("SHMCACHE_MEMORY (the server has 16.0 MB)", "_PASSWORD", "_POLICY", f"stop {name}"):
            assert text in message
        assert "hidden" not in message
        as_new_process()
        asyncio.run(ping())
        assert caplog.messages == [message]


@pytest.mark.slow
def test_the_advice_of_page_works(name, url, capsys, monkeypatch):
    with shmcache.connect(url, start=True) as client:
        client.ping()
        for command, variable in (("page", b"SHMCACHE_PAGE="), ("replicas", b"SHMCACHE_RELAY_LISTEN=")):
            advice = in_process(capsys, command, name).stderr
            assert variable in advice
            assert b"serve" not in advice
        monkeypatch.setenv("SHMCACHE_PAGE", "0")
        assert in_process(capsys, "stop", name).returncode == 0
        client.set("key", 1)
        assert in_process(capsys, "page", name).stdout.startswith(b"http://127.0.0.1:")


def test_a_cache_with_a_data_directory_outlasts_its_server(name, url, tmp_path, caplog):
    with shmcache.Cache(url, start=True, data_dir=tmp_path / "data", memory="24MB") as cache:
        cache.set("key", 1)
        assert cache.client.info()["maxmemory"] == 24 << 20 and not caplog.messages
        with shmcache.Cache(url, start=True, data_dir=tmp_path / "other", memory="24MB") as other:
            assert other.get("key") == 1 and "SHMCACHE_DATA_DIR" in caplog.text
        shmcache.server.stop(name)
        assert cache.get("key") == 1
    with pytest.raises(shmcache.errors.ConfigError, match="start=True"):
        shmcache.Cache(url, memory="1GB")
