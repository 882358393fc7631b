"""`shmcache top` on a real instance, in a pseudo-terminal whose screen an emulator reads."""

import json
import os
import re
import select
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pyte
import pytest

from shmcache.cli import status
from tests.support import preloaded
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend
from tests.support.traffic import HOSTILE, HOSTILE_SHOWN, hostile_traffic

TOP = [sys.executable, "-m", "shmcache.cli", "top"]


class Console:
    """80 x 24, and the controlling terminal of its process: Ctrl-C and a resize become signals."""

    def __init__(self, words: list[str], variables: dict[str, str]) -> None:
        self.master, self.slave = os.openpty()
        self.screen, self.raw = pyte.Screen(80, 24), b""
        self._stream = pyte.ByteStream(self.screen)
        self.resize(80, 24)
        self._modes = termios.tcgetattr(self.slave)
        env = os.environ | {"TERM": "xterm-256color", "LC_ALL": "C.UTF-8", "NO_COLOR": ""} | variables
        self.process = subprocess.Popen(["setsid", "--ctty", *words], stdin=self.slave, stdout=self.slave, stderr=self.slave, env=env)

    def resize(self, columns: int, rows: int) -> None:
        self.screen.resize(rows, columns)
        termios.tcsetwinsize(self.master, (rows, columns))

    def press(self, keys: bytes) -> None:
        os.write(self.master, keys)

    def text(self) -> str:
        while select.select([self.master], [], [], 0.02)[0]:
            self.raw += (data := os.read(self.master, 65_536))
            self._stream.feed(data)
        return "\n".join(line.rstrip() for line in self.screen.display)

    def expect(self, pattern: str) -> str:
        until = time.monotonic() + 60
        while not re.search(pattern, text := self.text(), re.MULTILINE):
            assert time.monotonic() < until, f"no {pattern!r} in\n{text}"
        return text

    def is_restored(self) -> bool:
        self.text()
        is_main_screen = self.raw.count(b"\x1b[?1049h") == self.raw.count(b"\x1b[?1049l")
        wraps = pyte.modes.DECAWM in self.screen.mode
        return termios.tcgetattr(self.slave) == self._modes and is_main_screen and wraps and not self.screen.cursor.hidden


@contextmanager
def top(*words: str, **variables: str) -> Iterator[Console]:
    console = Console([*TOP, "--interval", "0.2", *words], variables)
    try:
        yield console
    finally:
        console.process.kill()
        console.process.wait()
        os.close(console.master)
        os.close(console.slave)


def run(*words: str) -> subprocess.CompletedProcess[str]:
    return preloaded.run([*TOP, "--interval", "0.2", *words], capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, worker_timeout=0, resp="0", listen="tcp://127.0.0.1:0") as found, hostile_traffic(found):
        yield found


def test_screen_keys_resize_and_ctrl_c(instance: RunningInstance):
    with top(instance.name) as console:
        console.expect(rf"\A{instance.name}  primary, up .*\n[\d,]+ ops/s   hits 100.0 % .* keys 501\n.* 1 local, 0 tcp, 0 RESP")
        console.expect(r"^[01] +[\d,]+ +100.0 .*█")
        console.expect(r"^\\x1b\[2J\[r\.\.\.0a\\xff +[456]\d\.\d %")
        console.expect(r"SET \\x1b\[2J\[red\]")
        console.press(b"oo ")
        paused = console.expect(r"PAUSED(.|\n)*order \(ops/s\)   space resume")
        rates = [int(rate.replace(",", "")) for rate in re.findall(r"^[01] +([\d,]+)", paused, re.MULTILINE)]
        assert rates[0] >= rates[1]
        time.sleep(0.4)
        assert console.text() == paused
        console.resize(160, 40)
        console.expect(r"\A.{153}PAUSED(\n.*){38}\nq quit")
        console.press(b" ?")
        console.expect("shmcache doctor")
        assert not console.is_restored()
        console.press(b"\x03")
        assert console.process.wait(30) == 130
        assert console.is_restored()
        assert not [code for code in (b"\x1b]", b"\x07", "\u202e".encode(), b"Traceback") if code in console.raw]


@pytest.mark.slow
def test_vt100_gets_only_its_own_codes(instance: RunningInstance):
    with top(instance.name, TERM="vt100") as console:
        console.expect(r"^[01] .{56} \d*9\d*$")
        console.process.send_signal(signal.SIGTSTP)
        assert os.WIFSTOPPED(os.waitpid(console.process.pid, os.WUNTRACED)[1])
        assert console.is_restored()
        console.process.send_signal(signal.SIGCONT)
        console.expect("q quit")
        console.press(b"q")
        assert console.process.wait(30) == 0
        assert console.is_restored()
        assert re.fullmatch(rb"([ -~]|\x1b\[((\d+;\d+)?H|2J|K|[17]?m|\?7[hl]))*", console.raw)


def test_dumb_terminal_gets_no_codes(instance: RunningInstance):
    with top(instance.name, TERM="dumb") as console:
        wait_until(lambda: console.text() and console.raw.count(b"SHARD") > 1, 60)
        assert re.fullmatch(rb"[ -~\r\n]*", console.raw)


@pytest.mark.slow
def test_json_goes_on_until_the_pipe_closes(instance: RunningInstance):
    with subprocess.Popen([*TOP, instance.name, "--json", "-i", "0.2"], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        keys = (key for line in process.stdout for key in json.loads(line)["hot_keys"] or ())
        key = next(key for key in keys if "name_hex" in key)
        assert (key["name_hex"], key["shown"]) == (HOSTILE.hex(), HOSTILE_SHOWN)
        process.stdout.close()
        assert (process.wait(30), process.stderr.read()) == (0, b"")


@pytest.mark.slow
def test_once_by_tcp_has_no_hot_keys_and_starts_nothing(instance: RunningInstance):
    children = instance.child_pids()
    done = run("--url", instance.tcp, "--once")
    assert (done.returncode, done.stderr) == (0, "")
    assert all(text in done.stdout for text in ("keys 501", "1 local, ", " tcp, 0 RESP", "(not available)", r"SET \x1b[2J"))
    assert instance.child_pids() == children


@pytest.mark.slow
def test_docs_name_the_fields_of_json(instance: RunningInstance):
    fields = json.loads(run(instance.name, "--once", "--json").stdout)
    assert ", ".join(f"`{name}`" for name in fields) in (Path(__file__).parents[2] / "docs/reference/metrics.md").read_text()


@pytest.mark.slow
def test_hung_and_killed_worker_show_without_colour(instance: RunningInstance):
    with top(instance.name, NO_COLOR="1") as console:
        console.expect("keys 501")
        suspend(instance.worker_pid(1))
        try:
            assert "keys 501" in console.expect(r"! worker 1 does not answer(.|\n)*^1 .*! down")
            assert "shard 1 has been unresponsive" in status.as_text(status.describe(instance.name, time.time() + 10))
            assert "keys 501" in run(instance.tcp, "--once", "--timeout", "50").stdout
        finally:
            instance.kill_worker(1)
        console.expect("! worker 1 restarted")
        console.process.terminate()
        assert console.process.wait(30) == 143
        assert console.is_restored()
        assert set(re.findall(rb"\x1b\[([\d;]*)m", console.raw)) == {b"", b"1", b"7"}


@pytest.mark.slow
def test_no_instance_is_one_line(instance: RunningInstance):
    with top(f"{instance.name}x") as console:
        assert console.process.wait(60) == 2
        assert console.is_restored()
        assert re.fullmatch(rb"shmcache: [ -~]+\r\n", console.raw)


@pytest.mark.slow
def test_it_sends_under_2_kb_a_second(instance: RunningInstance):
    with top(instance.name, "--interval", "1") as console:
        console.expect("q quit")
        before, began = len(console.raw), time.monotonic()
        while time.monotonic() < began + 5:
            console.text()
        assert 0 < (len(console.raw) - before) / (time.monotonic() - began) < 2000


@pytest.mark.slow
def test_it_waits_for_an_instance_to_come_back():
    with running_instance(workers=1) as instance, top(instance.name) as console:
        console.expect("keys 0")
        instance.kill()
        console.expect("! the metrics are stale: instance .* is not running")
        assert b"\x1b[1;31m" in console.raw
        assert run(instance.name, "--once").returncode == 2
        for words in (["stats"], ["stats", "hot"], ["stats", "clients"], ["replicas"]):
            done = preloaded.run([*TOP[:-1], *words, instance.name], capture_output=True, text=True, timeout=60, check=False)
            assert (done.returncode, "is not running" in done.stderr) == (2, True)
        instance.start(workers=2)
        assert "old" not in console.expect(r"^1 +0 ")
