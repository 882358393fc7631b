"""The adapters with their real clients: the guide's examples, and the programs beside this file."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shmcache.library import PREFIX
from tests.support.markdown import code_in, shell_lines
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
HERE = Path(__file__).resolve().parent
GUIDE = HERE.parents[1] / "docs/guides/local-reads.md"
HIREDIS = HERE.parents[1] / "target/hiredis/lib"
"""scripts/test installs it."""
FOR_GO_REDIS_5 = {
    '"github.com/redis/go-redis/v9"': '"gopkg.in/redis.v5"; "net"',
    "context.Background(), ": "",
    "shmcache.Dial": "func() (net.Conn, error) { return shmcache.Dial(context.Background(), "
    '"tcp", "127.0.0.1:6379") }',
}
"""Debian has no later version."""


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    """Runs lines in one directory, after the guide's exports."""
    for name in ("cc", "pkg-config", "php", "php-config", "go"):
        program_or_skip(name)
    folder = tmp_path_factory.mktemp("adapters")
    shutil.copytree(PREFIX / "go", folder / "src/shmcache")
    variables = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PKG_CONFIG_PATH": str(HIREDIS / "pkgconfig"),
        "LDFLAGS": f"-Wl,-rpath,{HIREDIS}",
        "GO111MODULE": "off",
        "GOPATH": f"{folder}:/usr/share/gocode",
    }
    exports = [line for line in shell_lines(GUIDE) if line.startswith("export ")]

    def shell(*lines):
        command = ["bash", "-ec", "\n".join([*exports, *lines])]
        done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
        assert done.returncode == 0 and not done.stderr, done.stdout + done.stderr
        return done.stdout

    shell.folder = folder
    shell(*(line.replace("cc ", "cc -Wall -Werror ") for line in shell_lines(GUIDE) if "-shared" in line))
    return shell


def test_the_examples_of_the_guide_read_locally(shell, instance, connect):
    connect("SET greeting hello")
    for language in ("c", "php", "go"):
        text = code_in(GUIDE, language)
        for new, old in FOR_GO_REDIS_5.items() if language == "go" else ():
            assert new in text
            text = text.replace(new, old)
        (shell.folder / f"example.{language}").write_text(text.replace("6379", str(instance.resp_port)))
    lines = [line.replace("cc example.c", "cc $LDFLAGS example.c") for line in shell_lines(GUIDE)]
    assert shell(*lines, "go run example.go") == "hello, 1 local\n" * 3


@pytest.fixture(scope="module")
def programs(shell):
    flags = "$LDFLAGS $(pkg-config --cflags --libs shmcache hiredis)"
    shell(
        f"cc -Wall -Wextra -Werror -fsanitize=address,undefined -o hiredis {HERE}/with_hiredis.c {flags}",
        f"go build -o go-redis {HERE}/with_go_redis.go",
    )
    php = f"php -d extension=./php_shmcache.so {HERE}/with_phpredis.php"
    return {"hiredis": "ASAN_OPTIONS=detect_leaks=0 ./hiredis", "phpredis": php, "go-redis": "./go-redis"}


@pytest.mark.parametrize("client", ["hiredis", "phpredis", "go-redis"])
def test_a_client_gets_the_same_results_from_shmcache_and_redis(
    shell, programs, client, instance, redis_server_program
):
    """Each program checks its own replies, and prints its local reads and the latest reason."""
    for address in (instance.resp_port, instance.socket_path):
        assert int(shell(f"{programs[client]} {address}").split()[0]) > 1000
    with real_redis(redis_server_program) as server:
        assert shell(f"{programs[client]} {server.port}") == "0 the server refused the handshake\n"


@pytest.mark.parametrize("client", ["phpredis", "go-redis"])
def test_the_refusal_of_a_protected_redis_reaches_the_program(shell, programs, client):
    """That of Redis 7 has 1,067 bytes."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(60)
        output = threads.submit(shell, f"! {programs[client]} {listener.getsockname()[1]} 2>&1")
        with listener.accept()[0] as connection:
            connection.sendall(b"-DENIED " + b"x" * 1100 + b"\r\n")
            assert "DENIED" in output.result()


def test_the_benchmark_measures_every_client(shell):
    rows = json.loads(shell("python -m shmcache.cli bench languages --calls 50 --rounds 2 --json"))["rows"]
    measured = [row for row in rows if row["peer"] == "redis-server"]
    assert len(measured) == 16 and all(row["ratio"] > 0 for row in measured), rows
    shares = [float(found[1]) for row in measured if (found := re.match(r"([\d.]+)%", row["note"]))]
    assert len(shares) == 12 and min(shares) > 90
