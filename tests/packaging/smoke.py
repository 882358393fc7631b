"""Uses every dependency once, where only the wheel is installed: in test_environments.py and a release."""

import asyncio
import json
import re
import secrets
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

import numpy
import redis

import shmcache
from tests.support.instance import running_instance, wait_until


def cli(*words, code=0):
    command = [Path(sys.executable).with_name("shmcache"), *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done
    assert "Traceback" not in done.stderr, done.stderr
    return done.stdout


def use_command_line(instance):
    """typer, rich, psutil, pyzmq."""
    assert "--workers" in cli("serve", "--help")
    assert cli("set", "--url", instance.url, "greeting", "hello") == "OK\n"
    assert cli("--url", instance.tcp, "get", "greeting") == "hello\n"
    assert json.loads(cli("stats", instance.name, "--json"))["total"]["keys"] == 1
    assert instance.name in cli("status", instance.name)
    cli("get", "--no-such-option", code=2)


def use_client(instance):
    for url in (instance.url, instance.tcp):
        with shmcache.connect(url, timeout=60) as client:
            assert client.pipeline(True).set("count", 1).incr("count").execute()[1] == 2
            assert client.rpush("queue", "job") == 1
            assert client.blpop(["queue"], 60)[1] == b"job"
            assert client.eval("return redis.call('GET', KEYS[1])", 1, "count") == b"2"


def use_cache(instance):
    """numpy, msgpack, posix-ipc."""
    calls = []
    with shmcache.Cache(instance.url, timeout=60, when_down="raise") as cache:

        @cache.memoize(ttl=60)
        def squares(count: int) -> numpy.ndarray:
            calls.append(count)
            return numpy.arange(count) ** 2

        assert [squares(3).tolist() for _ in range(2)] == [[0, 1, 4]] * 2
        assert calls == [3]
        with cache.lock("lock"):
            cache.set("value", {"rows": [(1, "a")] * 1000})

    async def read():
        async with shmcache.aio.Cache(instance.tcp, timeout=60, when_down="raise") as cache:
            return await cache.get("value")

    assert asyncio.run(read()) == {"rows": [(1, "a")] * 1000}


def use_ports(instance):
    """redis-py, prometheus-client."""
    with redis.Redis("127.0.0.1", instance.resp_port, socket_timeout=60) as client:
        assert client.eval("return redis.call('GET', KEYS[1])", 1, "greeting") == b"hello"
    with urllib.request.urlopen(re.search(r"http://\S+/metrics", instance.ready_line)[0]) as reply:
        assert b"shmcache_command_latency_seconds_bucket{" in reply.read()


def use_replica(instance):
    with (
        running_instance(replica_of=instance.tcp) as replica,
        shmcache.connect(replica.url, timeout=60) as client,
    ):
        wait_until(lambda: client.get("greeting") == b"hello", 60, "the full sync")
        with shmcache.connect(instance.url, timeout=60) as primary:
            primary.set("later", "write")
        wait_until(lambda: client.get("later") == b"write", 60, "a later write")


def use_disk(instance, folder):
    """cryptography, compression.zstd, obstore; the import reads the first instance with redis-py."""
    (folder / "key").touch(0o600)
    (folder / "key").write_text(secrets.token_hex(32))
    options = {"data_key_file": folder / "key", "snapshot_compression": 3}
    archive = f"file://{folder}/archive"
    with running_instance(data_dir=folder / "first", archive=archive, **options) as first:
        with redis.Redis("127.0.0.1", instance.resp_port, protocol=2, socket_timeout=60) as source:
            source.config_resetstat()
            cli("import", "--name", first.name, f"redis://127.0.0.1:{instance.resp_port}")
            assert "cmdstat_hello" not in source.info("commandstats"), "Redis 5 has no HELLO"
        with shmcache.connect(first.url, timeout=60) as client:
            client.save()
        wait_until(lambda: list((folder / "archive").rglob("manifest*")), 60)
    with running_instance(data_dir=folder / "second", restore=archive, **options) as second:
        with shmcache.connect(second.url, timeout=60) as client:
            assert client.get("greeting") == b"hello"


def use_manifests(folder):
    """PyYAML."""
    (folder / "values.yaml").write_text("nodeSelector: {pool: memory}")
    words = "--cluster=shop", "--image=image", "--etcd-image=etcd", f"--keys={folder}/keys"
    cli("cluster", "manifests", *words, f"--values={folder}/values.yaml")


if __name__ == "__main__":
    assert "site-packages" in shmcache.__file__
    with running_instance(resp="127.0.0.1:0", metrics="0") as server, tempfile.TemporaryDirectory() as name:
        use_command_line(server)
        use_client(server)
        use_cache(server)
        use_ports(server)
        use_replica(server)
        use_disk(server, Path(name))
        use_manifests(Path(name))
        assert "child died" not in server.log()
