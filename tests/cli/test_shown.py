"""Names of users on a terminal: text, whatever is in them."""

import os
import pty
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

import shmcache
from shmcache.protocol.shown import shown
from tests.support.instance import RunningInstance, running_instance

NAME = "\x1b[2J\x1b]52;c;eA==\x07[red]\u202e\x9b5mé".encode()
TEXT = r"\x1b[2J\x1b]52;c;eA==\x07[red]\xe2\x80\xae\xc2\x9b5m"


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0", channels="on") as running:
        yield running


def on_terminal(*words: bytes | str, code: str | None = None) -> str:
    """What a command writes to a terminal, stdout and stderr."""
    leader, follower = pty.openpty()
    program = ["-c", code] if code else ["-m", "shmcache.cli"]
    environment = os.environ | {"COLUMNS": "200", "TERM": "dumb", "NO_COLOR": "1"}
    process = subprocess.Popen([sys.executable, *program, *words], stdin=subprocess.DEVNULL, stdout=follower, stderr=follower, env=environment)
    os.close(follower)
    found = b""
    try:
        while data := os.read(leader, 65536):
            found += data
    except OSError:  # EIO: the other side has no holder any more
        pass
    finally:
        os.close(leader)
        process.wait(30)
    return found.decode()


def is_text(found: str) -> bool:
    return all(character.isprintable() or character in "\r\n\t" for character in found)


def test_shown():
    """Controls, marks of direction and bytes that are no UTF-8 are escaped; a cut counts cells, not characters."""
    assert shown(NAME) == TEXT + "é"
    assert shown(b"\xff a\nb") == r"\xff a\x0ab"
    assert shown("a\n\tb", keep="\n\t") == "a\n\tb"
    assert shown("漢字漢字", 8) == "漢字漢字"
    assert shown("漢字漢字漢", 8) == "漢字..."
    assert shown("e\u0301" * 8, 8) == "e\u0301" * 8


@pytest.mark.slow
def test_scan_prints_a_key_with_a_line_break_on_one_line(instance: RunningInstance):
    with shmcache.connect(instance.url) as client:
        client.set("two\nlines", 1)
        assert on_terminal("scan", "--url", instance.url, "--match", "two*").split() == [r"two\x0alines"]
        client.delete("two\nlines")


@pytest.mark.slow
def test_names_are_text_in_every_output(instance: RunningInstance):
    """Keys, values, channels, errors and replies of scripts, each with codes that would clear the screen or fill the clipboard."""
    with shmcache.connect(instance.url) as client, client.pubsub() as subscriber:
        client.set(NAME, NAME)
        subscriber.subscribe(NAME)
        subscriber.get_message(timeout=5)
        client.publish(NAME, NAME)
        url = ("--url", instance.url)
        commands: list[tuple[bytes | str, ...]] = [
            ("get", NAME, *url),
            ("scan", *url),
            ("exec", *url, NAME),
            ("exec", *url, "EVAL", b"return redis.status_reply('" + NAME + b"')", "0"),
            ("exec", *url, "EVAL", b"return redis.error_reply('" + NAME + b"')", "0"),
            ("stats", *url),
        ]
        for words in commands:
            found = on_terminal(*words)
            assert is_text(found), (words, found)
            assert r"\x1b[2J" in found, (words, found)
        assert is_text(on_terminal("log", instance.name))


def test_piped_data_are_as_they_are(instance: RunningInstance):
    """Only a terminal gets escapes."""
    with shmcache.connect(instance.url) as client:
        client.set("raw", NAME)
    done = subprocess.run([sys.executable, "-m", "shmcache.cli", "get", "raw", "--url", instance.url], capture_output=True, check=True, timeout=30)
    assert done.stdout == NAME + b"\n"


def test_console_log_in_a_file_has_no_colours():
    with running_instance(workers=1, log_format="console") as running:
        assert "shard ready" in running.log()
        assert "\x1b" not in running.log()


def test_console_log_shows_names_as_text():
    """Structlog itself prints text values as they are. A traceback keeps its lines."""
    code = (
        "import sys; from shmcache.server.common.logs import configure_logs, logger; configure_logs('info', 'console')\n"
        "log = logger(client=sys.argv[1])\n"
        "try: raise ValueError(sys.argv[1])\n"
        "except ValueError: log.exception(sys.argv[1])"
    )
    found = on_terminal(NAME, code=code)
    own_colours = re.compile("\x1b\\[[0-9]+m")
    assert is_text(own_colours.sub("", found)), found
    assert found.count(r"x1b[2J") == 3
    assert found.count("\n") > 3
