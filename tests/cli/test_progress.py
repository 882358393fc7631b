"""Bars on a terminal: rate and time left are there, and stdout has the result alone."""

import os
import pty
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from shmcache.cli.common import progress
from tests.support.instance import running_instance, wait_until
from tests.support.words import environment


def on_a_terminal(*words: str) -> tuple[int, bytes, bytes]:
    """Exit code, stdout, and what a terminal got on stderr."""
    master, slave = pty.openpty()
    # These commands may end before the usual first estimate.
    program = "import runpy, shmcache.limits; shmcache.limits.PROGRESS_SAMPLE_S = 0.01; runpy.run_module('shmcache.cli', run_name='__main__')"
    command = [sys.executable, "-c", program, *words]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=slave, env=environment(TERM="xterm")) as process:
        os.close(slave)
        shown = b""
        try:
            while data := os.read(master, 65_536):
                shown += data
        except OSError:
            pass
        assert process.stdout is not None
        out = process.stdout.read()
    os.close(master)
    return process.returncode, out, shown


@pytest.mark.slow
def test_bars(tmp_path: Path):
    file, record = tmp_path / "in", b'{"key":"%d","value":"' + b"x" * 500 + b'"}\n'
    file.write_bytes(b"".join(record % n for n in range(40_000)))
    with running_instance(workers=1, data_dir=str(tmp_path / "data"), memory="128MB") as instance:
        for words, result in (
            (["snapshot", "import", str(file), instance.name], b"40,000 keys written"),
            (["snapshot", "save", instance.name], b"snapshot 1: 40,000 keys"),
            (["snapshot", "verify", "--name", instance.name], b"no errors"),
            (["snapshot", "export", str(tmp_path / "out.zst"), instance.name], b"40,000 keys of instance"),
        ):
            code, out, shown = on_a_terminal(*words)
            assert code == 0, shown
            assert result in out
            assert b"%" not in out
            assert words[1].replace("save", "snapshot").encode() in shown
            assert b"%" in shown
            if words[1] == "import":
                assert b"MB/s" in shown or b"KB/s" in shown
                # Time left, in the manner of 0:00:01.
                assert b"0:00:" in shown


def test_lines_without_a_terminal(capsys, monkeypatch):
    with progress.progress_bar("moving", 200, "slots") as update:
        update(10)
    assert capsys.readouterr() == ("", "")
    monkeypatch.setattr(progress, "PROGRESS_LINE_S", 0.01)
    with progress.progress_bar("moving", 200, "slots", has_lines=False):
        time.sleep(0.05)
    assert capsys.readouterr() == ("", "")
    with progress.progress_bar("moving", 200, "slots") as update:
        update(50)
        # The lines go on while the command is blocked.
        wait_until(lambda: re.search(r"^moving: 25 %.* \(50 slots.*\)\n", capsys.readouterr().err, re.M))
    assert capsys.readouterr().out == ""
