"""`shmcache snapshot export` and `import`: what goes out comes in again, and what is no stream is refused by its line."""

import base64
import gzip
import json
import lzma
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from compression import zstd
from pathlib import Path

import msgpack
import pytest

import shmcache as package
from shmcache.limits import IMPORT_BATCH_COMMANDS
from tests.support.collections import LATER, collections, fill_collections
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.small_disk import small_disk
from tests.support.tiers import scaled
from tests.support.words import environment, refused, shmcache

HEADER = b'{"shmcache_export":1}\n'


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningInstance]:
    """With awkward data, and a snapshot that has all of it but two later writes."""
    with running_instance(workers=2, data_dir=str(tmp_path_factory.mktemp("data")), aof="no", ephemeral=False) as running:
        with package.connect(running.url) as client:
            for n in range(3_000):
                client.set(f"key{n}", f"value{n}")
            client.set(b"\xff\x00\n", bytes(range(256)))
            client.set("grüße \u2028\n\"", "ünï")
            client.set("", "")
            client.set("mortal", "x", pxat=LATER)
            client.set("soon", "x", px=1)
            client.set("large", b"L" * 9_000_000)
            fill_collections(client)
        assert shmcache("snapshot", "save", running.name).returncode == 0
        with package.connect(running.url) as client:
            client.delete("key5")
            client.set("late", "x")
        yield running


@pytest.fixture
def target() -> Iterator[RunningInstance]:
    with running_instance(workers=1) as running:
        yield running


def state(instance: RunningInstance) -> dict[bytes, tuple[bytes, int]]:
    with package.connect(instance.url) as client:
        keys = client.keys()
        return {key: (value, client.pexpiretime(key)) for key, value in zip(keys, client.mget(keys), strict=True) if value is not None}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["all.jsonl", *scaled([], ["all.jsonl.zst", "all.msgpack"]), "all.msgpack.zst"])
def test_there_and_back(source: RunningInstance, target: RunningInstance, tmp_path: Path, name: str):
    """Every way of writing it brings the same keys, values and expiry; a second time nothing changes."""
    file = tmp_path / name
    form = "msgpack" if "msgpack" in name else "json"
    done = shmcache("snapshot", "export", file, source.name, "--format", form)
    assert done.returncode == 0, done.stderr
    done = shmcache("snapshot", "import", file, target.name, "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"written": 3_015, "kept": 0, "expired": 0, "other_types": {}}
    found = state(target)
    assert found == state(source)
    assert found[b"mortal"] == (b"x", LATER)
    with package.connect(source.url) as ours, package.connect(target.url) as theirs:
        assert len(collections(theirs)) == 10
        assert collections(theirs) == collections(ours)
        assert theirs.pexpiretime("list-large") == LATER
    refused(shmcache("snapshot", "export", file, source.name), "exists")


@pytest.mark.slow
def test_pipe(source: RunningInstance, target: RunningInstance):
    """From stdout to stdin, in msgpack; the report goes to stderr."""
    out = shmcache("snapshot", "export", "-", source.name, "--format", "msgpack")
    assert b"3,015 keys" in out.stderr
    done = shmcache("snapshot", "import", "-", target.name, stdin=out.stdout)
    assert done.returncode == 0, done.stderr
    assert state(target) == state(source)


@pytest.mark.slow
def test_keep_and_replace(target: RunningInstance):
    lines = HEADER + b'{"key":"a","value":"new"}\n{"key":"b","value":"new"}\n{"end":true,"records":2}\n'
    with package.connect(target.url) as client:
        client.set("a", "old")
        done = shmcache("snapshot", "import", "-", target.name, "--keep", stdin=lines)
        assert b"1 keys written; 1 already existed" in done.stdout
        assert client.mget("a", "b") == [b"old", b"new"]
        shmcache("snapshot", "import", "-", target.tcp, stdin=lines)
        assert client.mget("a", "b") == [b"new", b"new"]


@pytest.mark.slow
def test_by_hand(target: RunningInstance):
    """A stream without header and end; base64, expired keys, types of a later release, blank lines."""
    items = [
        {"key": "a", "value": "1", "comment": "others' fields are no concern of ours"},
        {"key_b64": base64.b64encode(b"\xff").decode(), "type": "string", "value_b64": "AAE="},
        {"key": "gone", "value": "1", "expires_ms": 1_000},
        {"key": "v", "type": "vectors", "value": {"f": "v"}},
        {"key": "s", "type": "stream", "value": [["1-1", "f", "v"], ["2-0", "f", 1, "g", {"b64": "AAE="}]]},
        {"key": "h", "type": "hash", "value": [["f", "v"], [{"b64": "AAE="}, 7]]},
        {"key": "l", "type": "list", "value": ["1", "2"]},
        {"key": "l", "type": "list", "value": ["3"], "append": True},
        {"key": "z", "type": "zset", "value": [["m", 1.5], ["n", "inf"]]},
        {"key": "m", "type": "set", "value": ["x", "y"], "expires_ms": LATER},
    ]
    text = b"\n\n".join(json.dumps(item).encode() for item in items)
    done = shmcache("snapshot", "import", "-", target.name, "--json", stdin=text)
    assert done.returncode == 1
    assert json.loads(done.stdout) == {"written": 7, "kept": 0, "expired": 1, "other_types": {"vectors": 1}}
    assert state(target) == {b"a": (b"1", -1), b"\xff": (b"\x00\x01", -1)}
    with package.connect(target.url) as client:
        assert collections(client) == {
            b"h": ("hash", {b"f": b"v", b"\0\1": b"7"}),
            b"l": ("list", [b"1", b"2", b"3"]),
            b"z": ("zset", [(b"m", 1.5), (b"n", float("inf"))]),
            b"m": ("set", {b"x", b"y"}),
            b"s": ("stream", [(b"1-1", {b"f": b"v"}), (b"2-0", {b"f": b"1", b"g": b"\0\1"})]),
        }
        assert client.pexpiretime("m") == LATER


LINES = ['{"key":"n","type":"STRING","value":1.10,"expires_ms":"4102444800000"}', '{"key":"ü","value":5,"expires_ms":4102444800000.0}']
SAVED = {
    "byte-order mark": "\n".join(LINES).encode("utf-8-sig"),
    "Windows": "\r\n".join(LINES).encode(),
    "list": f"[{','.join(LINES)}]".encode(),
    "list in lines": ("[\n  " + ",\n  ".join(LINES) + "\n]\n").encode(),
    "gzip": gzip.compress("\n".join(LINES).encode()),
    "xz": lzma.compress("\n".join(LINES).encode("utf-8-sig")),
}


@pytest.mark.slow
def test_as_people_save_them(target: RunningInstance):
    """Numbers are values as they were written, types may be shouted, and files come from editors."""
    with package.connect(target.url) as client:
        for name, data in SAVED.items():
            client.flushall()
            done = shmcache("snapshot", "import", "-", target.name, stdin=data)
            assert done.returncode == 0, (name, done.stderr)
            assert client.mget("n", "ü") == [b"1.10", b"5"], name
            assert client.pexpiretime("n") == client.pexpiretime("ü") == LATER


GOOD = b'{"key":"good","value":"1"}\n'
WRONG = {
    "not JSON": (GOOD + b"{oops\n", "line 2", "not JSON"),
    "not an object": (GOOD + b"[1]\n", "line 2", "not a JSON object"),
    "no key": (GOOD + b'{"value":"1"}\n', "line 2", "expected key"),
    "no value": (GOOD + b'{"key":"1"}\n', "line 2", "expected value"),
    "base64": (GOOD + b'{"key":"1","value_b64":"!"}\n', "line 2", "not base64"),
    "surrogate": (GOOD + b'{"key":"\\ud800","value":"1"}\n', "line 2", "not valid Unicode"),
    "expiry": (GOOD + b'{"key":"1","value":"1","expires_ms":-1}\n', "line 2", "expires_ms"),
    "type": (GOOD + b'{"key":"1","value":"1","type":1}\n', "line 2", "type"),
    "stream": (GOOD + b'{"key":"1","value":[["1-0","f"]],"type":"stream"}\n', "line 2", "list of"),
    "version": (GOOD + b'{"shmcache_export":9}\n', "line 2", "version"),
    "broken off": (HEADER + GOOD, "line 3", "truncated"),
    "miscounted": (HEADER + GOOD + b'{"end":true,"records":2}\n', "line 3", "counts 2"),
    "not UTF-8": (GOOD + b'{"key":"\xff","value":"1"}\n', "line 2", "not JSON"),
    "code page": (GOOD + '{"key":"ü","value":"1"}'.encode("cp1252"), "line 2", "save the file as UTF-8"),
    "pretty": (GOOD + b'{\n  "key": "1",\n  "value": "1"\n}', "line 2", "on one line"),
    "no value at all": (GOOD + b'{"key":"1","value":null}', "line 2", "value is null"),
    "text": (GOOD + b"hello\n", "line 2", "not JSON"),
    "msgpack": (msgpack.packb({"key": b"good", "value": b"1"}) + b"\xc1", "line 2", "neither JSON lines nor msgpack"),
    "msgpack cut": (msgpack.packb({"key": b"good", "value": b"1"}) + b"\x83\xa3key", "line 2", "truncated"),
    "msgpack number": (msgpack.packb({"key": b"good", "value": b"1"}) + b"\x05", "line 2", "not a map"),
    "zstd cut": (zstd.compress(HEADER + GOOD + b" " * 999)[:-5], "line 1", "cannot be decompressed"),
    "empty": (b"", "line 1", "is empty"),
}


@pytest.mark.slow
def test_wrong_streams(target: RunningInstance):
    """Each is refused with its line, and what stood before that is written."""
    with package.connect(target.url) as client:
        for name, (data, *words) in WRONG.items():
            client.flushall()
            refused(shmcache("snapshot", "import", "-", target.name, stdin=data), *words)
            assert client.get("good") == b"1" or "line 1" in words, name
    for data in (b"\x28\xb5\x2f\xfdxxxxxxxxxx", bytes(100), b"hello\n"):
        refused(shmcache("snapshot", "import", "-", target.name, stdin=data), "line 1")
    for data in (*map(GOOD.decode().encode, ("utf-16", "utf-16-le", "utf-16-be")), "\r".join(LINES).encode()):
        refused(shmcache("snapshot", "import", "-", target.name, stdin=data), "line 1", "save the file as UTF-8")
    refused(shmcache("snapshot", "import", "-", "no-such", stdin=GOOD), "no-such", code=2)
    refused(shmcache("snapshot", "import", "/no/such/file", target.name), "No such file")


@pytest.mark.slow
def test_full_instance(tmp_path: Path):
    """OOM names the line."""
    lines = b"".join(json.dumps({"key": f"k{n}", "value": "v" * 10_000}).encode() + b"\n" for n in range(scaled(3_000, 9_000)))
    with running_instance(memory="16MB", policy="noeviction") as instance:
        refused(shmcache("snapshot", "import", "-", instance.name, stdin=lines), "line ", "OOM")


@pytest.mark.slow
def test_full_disk(source: RunningInstance):
    """The file is named, and nothing of it is left."""
    with small_disk(1 << 20) as disk:
        for name in ("all.jsonl", "all.jsonl.zst"):
            disk.fill(leave_bytes=8_192)
            refused(shmcache("snapshot", "export", disk.folder / name, source.name), f"{name}: No space left")
            disk.free()
            assert list(disk.folder.iterdir()) == []


@pytest.mark.slow
def test_folder(source: RunningInstance, target: RunningInstance, tmp_path: Path):
    """A snapshot as it is while the instance runs; with the log when it has stopped."""
    folder = source.options["data_dir"]
    first = tmp_path / "first"
    assert shmcache("snapshot", "export", first, "--data-dir", folder, "--number", "1").returncode == 0
    lines = [json.loads(line) for line in first.read_bytes().splitlines()]
    keys = {line.get("key") for line in lines[1:-1]}
    assert "key5" in keys
    assert "late" not in keys
    assert "soon" not in keys
    assert lines[0]["source"] == "snapshot 1"
    assert sum("append" not in line for line in lines) == 3_015 + 2
    refused(shmcache("snapshot", "export", tmp_path / "x", source.name, "--number", "1"), "--data-dir")
    before = state(source)
    with package.connect(source.url) as client:
        held = collections(client)
    source.stop()
    try:
        second = tmp_path / "second"
        done = shmcache("snapshot", "export", second, "--data-dir", folder)
        assert done.returncode == 0, done.stderr
        assert shmcache("snapshot", "import", second, target.name).returncode == 0
        assert state(target) == before
        assert b"late" in before
        with package.connect(target.url) as client:
            assert collections(client) == held
    finally:
        source.start()


@pytest.mark.slow
def test_interrupted_export_leaves_nothing(source: RunningInstance, tmp_path: Path):
    """A file of that name is a whole export."""
    refused(shmcache("snapshot", "export", tmp_path / "none" / "file", source.name), "No such file")
    refused(shmcache("snapshot", "export", tmp_path / "file", "no-such"), "no-such", code=2)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_interrupted_import(target: RunningInstance):
    """Ctrl-C tells what is there."""
    lines = b"".join(b'{"key":"%d","value":"x"}\n' % n for n in range(IMPORT_BATCH_COMMANDS + 1))
    words = [sys.executable, "-m", "shmcache.cli", "snapshot", "import", "-", target.name]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, env=environment()) as process, package.connect(target.url) as client:
        assert process.stdin is not None
        process.stdin.write(lines)
        process.stdin.flush()
        wait_until(lambda: client.dbsize() == IMPORT_BATCH_COMMANDS, 30, "a batch is written")
        time.sleep(0.2)
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
        assert process.stderr is not None
        assert f"{IMPORT_BATCH_COMMANDS:,} keys written; the rest was not imported" in process.stderr.read().decode()
