"""The values, files, addresses and advice that commands print can be used as they are."""

import bz2
import gzip
import io
import json
import lzma
import re
from compression import zstd
from pathlib import Path

import msgpack
import pytest
import zmq

import shmcache
from shmcache.cli import status
from shmcache.protocol.wire.channels import CHANNEL, topic_of
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.words import in_process, refused


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=1, memory="64MB", listen="tcp://127.0.0.1:0", channels=True) as running:
        yield running


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=60) as connected:
        yield connected


@pytest.fixture
def run(instance, capsys, monkeypatch):
    monkeypatch.setenv("SHMCACHE_URL", instance.url)
    return lambda *words: in_process(capsys, *words)


def test_the_package_has_its_version(run):
    assert re.match(r"\d+\.\d+\.\d+", shmcache.__version__)
    assert run("--version").stdout.decode() == f"{shmcache.__version__}\n"


def test_get_misses_after_a_tag_is_deleted(run, instance):
    with shmcache.Cache(instance.url, timeout=60) as cache:
        cache.set("page", "old", tags=["kept", "shop"])
        assert run("get", "page").stdout == b"old\n"
        cache.delete_tag("shop")
        for _ in ("the tag is missing", "the tag has a new generation"):
            done = run("get", "page")
            assert (done.returncode, done.stdout) == (1, b"")
            assert b"(nil)" in done.stderr and b"tag:shop" in done.stderr
            cache.set("other", "new", tags=["shop"])


def test_get_notes_a_stale_value(run, instance):
    with shmcache.Cache(instance.url, timeout=60) as cache:
        cache.get_or_compute("rate", lambda: "old", ttl=0.01, stale=600)
        wait_until(lambda: cache.get("rate") is None)
    done = run("get", "rate")
    assert (done.stdout, b"stale" in done.stderr) == (b"old\n", True)


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("name", "opener"),
    [
        ("a.jsonl.gz", gzip.open),
        ("a.GZ", gzip.open),
        ("a.xz", lzma.open),
        ("a.json.bz2", bz2.open),
        ("a.zstd", zstd.open),
        ("a.msgpack", open),
        ("a.msgpack.zst", zstd.open),
    ],
)
def test_an_export_is_what_its_name_says(run, client, tmp_path, name, opener):
    client.set("exported", name)
    assert run("snapshot", "export", tmp_path / name).returncode == 0
    with opener(tmp_path / name, "rb") as file:
        content = io.BytesIO(file.read())
    *_, last = msgpack.Unpacker(content) if "msgpack" in name else map(json.loads, content)
    assert last["end"] is True
    client.delete("exported")
    assert run("snapshot", "import", tmp_path / name).returncode == 0
    assert client.get("exported") == name.encode()


@pytest.mark.parametrize("line", ["dump.rdb", "a.tar.gz", "a.zip", "a.jsonl.gpg", "a.jsonl --format msgpack"])
def test_an_export_refuses_a_misleading_name(run, tmp_path, line):
    name, *options = line.split()
    refused(run("snapshot", "export", tmp_path / name, *options), name, ".msgpack")
    assert not list(tmp_path.iterdir())


def test_snapshot_save_says_where_the_files_are(run):
    text = run("snapshot", "save").stdout.decode()
    path, directory = re.search(r"saved in (\S+)\n.*--data-dir (\S+)", text).groups()
    assert list(Path(path).iterdir())
    assert run("snapshot", "verify", "--data-dir", directory).returncode == 0
    assert list(Path(json.loads(run("snapshot", "save", "--json").stdout)["path"]).iterdir())


@pytest.mark.parametrize("command", ["snapshot save", "snapshot verify", "snapshot list"])
def test_advice_for_a_network_address_names_the_command(run, instance, command):
    refused(run(*command.split(), "--url", instance.tcp), f"`shmcache {command} --name NAME` on its host")


def test_snapshot_save_advises_no_option_that_it_lacks(run, instance):
    refused(done := run("snapshot", "save", f"{instance.name}-none"), "not running", code=2)
    assert b"--data-dir" not in done.stderr


def test_stats_shows_the_busiest_few_channels(run, client):
    with client.pubsub() as subscriber:
        subscriber.subscribe(*(f"task-{number}" for number in range(33)))
        client.publish_many([(f"task-{number}", "x") for number in range(33) for _ in range(number + 1)])
    text = run("stats", "--timeout", 60).stdout.decode()
    assert re.findall(r"task-(\d+)", text) == ["32", "31", "30", "29", "28"]
    assert len(json.loads(run("stats", "--json", "--timeout", 60).stdout)["hub"]["by_channel"]) >= 33


def test_status_shows_the_redis_port_and_the_page_without_its_token(capsys):
    with running_instance(workers=1, memory="64MB", resp="0", page=free_port()) as instance:
        text = in_process(capsys, "status", instance.name).stdout.decode()
        page = json.loads(in_process(capsys, "page", instance.name, "--json").stdout)
        assert f"\n  redis   127.0.0.1:{instance.resp_port}\n" in text
        assert f"\n  page    port {page['port']} " in text and page["token"] not in text


def test_every_address_of_status_works(run, instance, client):
    client.publish("news", "starts the hub")
    lines = run("status").stdout.decode().splitlines()
    urls = re.findall(r"\w+://\S+", "\n".join(line for line in lines if "ZeroMQ" not in line))
    assert urls == [instance.url, instance.tcp]
    (hub,) = [line for line in lines if "ZeroMQ SUB" in line]
    endpoints = re.findall(r"\w+://\S+", hub)
    assert len(endpoints) == 2
    for endpoint in endpoints:
        with zmq.Context() as context, context.socket(zmq.SUB) as socket:
            socket.linger = 0
            socket.subscribe(topic_of(CHANNEL, b"news"))
            socket.connect(endpoint)
            wait_until(lambda socket=socket: client.publish("news", "x") and socket.poll(100))


def test_status_replaces_a_wildcard_host(run, instance):
    found = json.loads(run("status", instance.name, "--json").stdout)
    text = status.as_text(found | {"router_endpoints": ["tcp://0.0.0.0:7400", "tcp://[::]:7500"]})
    assert "tcp://127.0.0.1:7400 (all interfaces) tcp://[::1]:7500 (all interfaces)" in text
