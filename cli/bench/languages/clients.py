"""Builds the client program of each language.

A program's arguments are Unix sockets, and it uses libshmcache for the first. For each input line
`TARGET WORK CALLS`, it prints the number of local reads so far, and the nanoseconds of each call.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from shmcache.library import PREFIX

from ..common.launcher import PeerMissing, program
from ..common.peers import library

_PROGRAMS: Final = Path(__file__).resolve().parent / "programs"
_DEBIAN_GO: Final = "/usr/share/gocode"
_BUILD_S_MAX: Final = 600


def _run(name: str, *words: object, **variables: str) -> list[str]:
    """The words that a build tool prints. Raises PeerMissing."""
    paths = os.pathsep.join(filter(None, [str(PREFIX / "lib/pkgconfig"), os.environ.get("PKG_CONFIG_PATH")]))
    environment = os.environ | {"PKG_CONFIG_PATH": paths} | variables
    command = [program(name), *map(str, words)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=_BUILD_S_MAX)
    if done.returncode:
        raise PeerMissing(f"{name}: {' '.join(done.stderr.split())[:300]}")
    return done.stdout.split()


def _redis_py(_: Path) -> list[str]:
    library("redis", "redis-py")
    return [sys.executable, "-P", "-m", f"{__package__}.python_client"]


def _hiredis(folder: Path) -> list[str]:
    flags = _run("pkg-config", "--print-errors", "--cflags", "--libs", "shmcache", "hiredis >= 1.1")
    (hiredis,) = _run("pkg-config", "--variable=libdir", "hiredis")
    _run("cc", "-O2", _PROGRAMS / "client.c", "-o", folder / "hiredis", *flags, f"-Wl,-rpath,{hiredis}")
    return [str(folder / "hiredis")]


def _phpredis(folder: Path) -> list[str]:
    if "redis" not in _run("php", "-m"):
        raise PeerMissing("PHP has no redis extension")
    flags = _run("php-config", "--includes") + _run("pkg-config", "--cflags", "--libs", "shmcache")
    _run("cc", "-O2", "-shared", "-fPIC", PREFIX / "php/shmcache.c", "-o", folder / "shmcache.so", *flags)
    return [program("php"), "-d", f"extension={folder}/shmcache.so", str(_PROGRAMS / "client.php")]


def _go_redis(folder: Path) -> list[str]:
    shutil.copytree(PREFIX / "go", folder / "src/shmcache")
    paths = os.pathsep.join([str(folder), os.environ.get("GOPATH", _DEBIAN_GO)])
    _run("go", "build", "-o", folder / "go-redis", _PROGRAMS / "client.go", GO111MODULE="off", GOPATH=paths)
    return [str(folder / "go-redis")]


CLIENTS: Final[dict[str, Callable[[Path], list[str]]]] = {
    "redis-py": _redis_py,
    "hiredis": _hiredis,
    "phpredis": _phpredis,
    "go-redis": _go_redis,
}
"""Each builds its program in a directory, and returns the command. Raises PeerMissing."""
