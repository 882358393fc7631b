"""Record what a release stores: `python -m tests.support.record_release COMMIT [KIND ...]`.

It runs the release's own server and clients, and writes the files that `release_fixture.py` describes.
`tests/packaging/test_stored_data.py` finds a new file by itself.
"""

import argparse
import contextlib
import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import redis

from tests.engine.damage import committed
from tests.support import release_fixture as fixture
from tests.support.checkout import ROOT
from tests.support.instance import RunningInstance, instance_folder, role_of, wait_until
from tests.support.large_collections import TYPES, additions
from tests.support.ports import free_port
from tests.support.release_fixture import CACHE_PROGRAM, DATABASES, NAME, Recording, contents
from tests.support.releases import release_python, served_by
from tests.support.shifted_clock import ShiftedClock

KINDS = {
    "plain": {"workers": 2},
    "peer": {"workers": 2, "node": 1},
    "layout-1": {"workers": 2},
    "full-evicting": {"workers": 2, "memory": fixture.FULL_MEMORY_BYTES, "policy": "allkeys-density"},
    "full-noeviction": {"workers": 1, "memory": fixture.FULL_MEMORY_BYTES, "policy": "noeviction"},
}
_AGE_S = 3 * 365 * 86_400
"""The recorded times are in the past also for a machine whose clock is late."""
_FAR_MS = 4_000_000_000_000
_WAIT_S = 60
_LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return '{0}' end)"


def _collections(label: str, size: str, count: int, element_bytes: int) -> Iterator[list]:
    for kind in TYPES:
        yield from additions(kind, f"{label}:{kind}:{size}", range(count), element_bytes)
    stream = f"{label}:stream:{size}"
    yield ["XGROUP", "CREATE", stream, "group", 0]
    yield ["XGROUP", "CREATE", stream, "idle", "$"]
    yield ["XREADGROUP", "GROUP", "group", "reader", "COUNT", 2, "STREAMS", stream, ">"]


def _small_keys(label: str) -> Iterator[list]:
    yield from _collections(label, "small", 3, 3)
    yield from (["SET", f"{label}:{number}", b"\0\xff%d" % number] for number in range(5))
    yield ["SET", f"{label}:timed", "value", "PXAT", _FAR_MS]
    yield ["SET", f"{label}:expired", "value", "EX", 86_400]
    yield ["INCRBY", f"{label}:counter", -7]
    yield ["HPEXPIREAT", f"{label}:hash:small", _FAR_MS + 1, "FIELDS", 1, "001"]
    yield ["PFADD", f"{label}:sketch", *range(50)]


def _large_keys() -> Iterator[list]:
    yield from _collections("first", "large", 130, 130)
    # These are compact, and long enough for the log to hold their updates as splices.
    yield from _collections("first", "medium", 25, 40)
    yield from (
        ["SET", "empty", ""],
        ["SET", b"binary \0\xff", bytes(range(256))],
        ["SET", "long", "long" * 25_000, "PXAT", _FAR_MS],
        ["HSET", "first:hash:large", "long", "field" * 1000],
        ["HPEXPIREAT", "first:hash:large", _FAR_MS + 2, "FIELDS", 1, "00000100"],
        ["PEXPIREAT", "first:list:large", _FAR_MS + 3],
        ["ZADD", "first:zset:large", "-inf", "lowest", 0.1, "fraction"],
        ["GEOADD", "places", 13.4, 52.5, "Berlin"],
        ["SETBIT", "bits", 1000, 1],
        ["PFADD", "large:sketch", *range(300)],
        ["FUNCTION", "LOAD", _LIBRARY.format("first")],
    )


def _changes(label: str, number: int) -> Iterator[list]:
    """Updates and deletions of what `_large_keys` has written."""
    for size, element_bytes in (("medium", 40), ("large", 130)):
        element = b"%0*d" % (element_bytes, number)
        for kind in TYPES:
            yield from additions(kind, f"first:{kind}:{size}", [1000 + number], element_bytes)
        yield ["HDEL", f"first:hash:{size}", element[-8:]]
        yield ["SREM", f"first:set:{size}", element]
        yield ["ZINCRBY", f"first:zset:{size}", 2.5, element]
        yield ["LPOP", f"first:list:{size}"]
        yield ["XREADGROUP", "GROUP", "group", label, "COUNT", 1, "STREAMS", f"first:stream:{size}", ">"]
    yield ["XTRIM", "first:stream:large", "MAXLEN", 130]
    yield ["PFADD", "large:sketch", *(f"{label} {element}" for element in range(20))]
    yield ["DEL", f"first:{number}"]
    yield ["FUNCTION", "LOAD", _LIBRARY.format(label)]


def _connect(node: RunningInstance, database: int = 0) -> redis.Redis:
    return redis.Redis(port=node.resp_port, db=database, protocol=2, socket_timeout=_WAIT_S)


def _contents(node: RunningInstance) -> dict:
    return contents(partial(_connect, node))


def _write(node: RunningInstance, label: str, commands: Iterator[list]) -> None:
    for database in DATABASES:
        with _connect(node, database) as client:
            pipeline = client.pipeline(transaction=False)
            for command in [*(commands if database == 0 else ()), *_small_keys(label)]:
                pipeline.execute_command(*command)
            pipeline.execute()


def _run(python: str, node: RunningInstance, *words: object) -> str:
    environment = {"PATH": os.environ["PATH"], **node.environment}
    command = [python, "-P", "-B", *map(str, words)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _files(folder: Path, *patterns: str) -> dict[str, bytes | None]:
    paths = sorted(path for pattern in patterns for path in folder.glob(pattern))
    return {str(path.relative_to(folder)): None if path.is_dir() else path.read_bytes() for path in paths}


def _wait_archived(node: RunningInstance) -> None:
    """Wait until the archive has stopped growing for six of its intervals."""
    before = None
    while before != (before := set(node.folder.glob("archive/**/*.aof"))):
        time.sleep(3)


def _write_peer(python: str, node: RunningInstance) -> None:
    """Let a second peer write, so that the data have the stamps of two nodes."""
    options = {"node": 2, "peers": node.tcp, "resp": "127.0.0.1:0", "listen": node.options["peers"]}
    with instance_folder(prefix=served_by(python), environment=node.environment, **options) as other:
        with _connect(other.start()) as there, _connect(node) as here:
            wait_until(lambda: there.exists("second:sketch"), _WAIT_S, "the sync")
            time.sleep(3)
            _write(other, "peer", _changes("peer", 3))
            there.set("peer:done", 1)
            wait_until(lambda: here.exists("peer:done"), _WAIT_S, "the peer's writes")
            time.sleep(3)


def _record_every_type(python: str, node: RunningInstance, recording: Recording) -> None:
    """The snapshot has the first writes, closed AOF segments the second, and the open one the third."""
    node.start(aof="always", archive=(node.folder / "archive").as_uri(), archive_every="500ms")
    _write(node, "first", _large_keys())
    _run(python, node, "-m", "shmcache.cli", "snapshot", "save", NAME)
    _write(node, "second", _changes("second", 1))
    if "node" in recording.options:
        _write_peer(python, node)
    recording.cached = json.loads(_run(python, node, CACHE_PROGRAM, "store", node.url))
    for name in ("export.jsonl", "export.msgpack"):
        _run(python, node, "-m", "shmcache.cli", "snapshot", "export", node.folder / name, NAME)
    _wait_archived(node)
    recording.backed_up = _contents(node)
    recording.files = _files(node.folder, "archive/**", "export.*")
    assert node.stop() == 0, node.log()
    _write(node.start(archive_every="1h"), "third", _changes("third", 2))
    recording.last = _contents(node)
    # Releases before 0.3.0 save function libraries with a delay.
    time.sleep(3)
    _kill(node)


def _record_full_cache(node: RunningInstance) -> None:
    with _connect(node.start(aof="everysec")) as client:
        # A shard waits for the other one's memory only if it cannot evict.
        client.config_set("maxmemory-policy", "noeviction")
        for key in fixture.FULL_STRINGS:
            client.set(key, bytes(8000))
        for key in fixture.FULL_SETS:
            client.zadd(key, fixture.FULL_MEMBERS)
        client.config_set("maxmemory-policy", node.options["policy"])
        assert 0.8 < client.info()["used_memory"] / fixture.FULL_MEMORY_BYTES < 1
        assert client.dbsize() == len(fixture.FULL_SETS) + len(fixture.FULL_STRINGS)
    assert node.stop() == 0, node.log()


def _kill(node: RunningInstance) -> None:
    children = node.child_pids()
    node.kill()
    wait_until(lambda: not any(map(role_of, children)), _WAIT_S, "the end of its processes")


def _objects(folder: Path) -> dict:
    """The sockets in the directory region get a path that exists nowhere."""
    found, path_text = {}, str(folder)
    for path in sorted(Path("/dev/shm").glob(f"shmcache.{NAME}.*")):
        with path.open("rb") as file:
            ranges = [(at, os.pread(file.fileno(), end - at, at)) for at, end in committed(file.fileno())]
        if path.suffix == ".directory":
            nowhere = "/nonexistent".ljust(len(path_text), "-")
            ranges = [(0, fixture.replaced_in_directory(path.read_bytes(), path_text, nowhere))]
        found[path.name.removeprefix(f"shmcache.{NAME}.")] = path.stat().st_size, ranges
    return found


def _check_portable(recording: Recording, folder: Path) -> None:
    host = socket.gethostname()
    parts = {name: b"".join(data for _, data in ranges) for name, (_, ranges) in recording.objects.items()}
    for name, data in (parts | recording.runtime | recording.files).items():
        for text in (str(folder), str(ROOT), f'"{host}"', f" {host} tcp:"):
            assert text.encode() not in (data or b""), f"{name} contains {text}"


def record(python: str, kind: str) -> Recording:
    recording = Recording({"memory": "32MB"} | KINDS[kind])
    options = {"name": NAME, "ephemeral": False, "resp": "127.0.0.1:0", "log_size": "1MB"}
    with contextlib.ExitStack() as stack:
        clock = stack.enter_context(ShiftedClock())
        clock.jump(-_AGE_S)
        node = stack.enter_context(instance_folder(**options, **recording.options))
        (hooks := node.folder / "hooks").mkdir()
        (hooks / "sitecustomize.py").write_text("import socket; socket.gethostname = lambda: 'recorded-host'")
        node.prefix, node.environment = served_by(python), clock.environment | {"PYTHONPATH": str(hooks)}
        node.options["data_dir"] = node.folder / "data"
        if kind == "layout-1":
            node.options["layout"] = 1
        if "node" in recording.options:
            node.options["peers"] = f"tcp://127.0.0.1:{free_port()}"
        if kind.startswith("full"):
            _record_full_cache(node)
        else:
            _record_every_type(python, node, recording)
        recording.objects = _objects(node.folder)
        beside_sockets = (path for path in node.folder.glob(f"{NAME}.*") if path.is_file())
        recording.runtime = {path.name.removeprefix(f"{NAME}."): path.read_bytes() for path in beside_sockets}
        recording.files |= _files(node.folder, "data/**")
        _check_portable(recording, node.folder)
    return recording


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("kinds", nargs="*", choices=KINDS, help="default: plain and peer")
    parser.add_argument("--python", help="a Python that has the release installed; default: build it")
    arguments = parser.parse_args()
    python = arguments.python or release_python(arguments.commit)
    for kind in arguments.kinds or ("plain", "peer"):
        record(python, kind).save(f"{arguments.commit}-{kind}".removesuffix("-plain"))


if __name__ == "__main__":
    main()
