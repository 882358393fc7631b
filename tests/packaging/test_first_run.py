"""The first example of docs/operations/running.md."""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import pytest

PAGE = Path(__file__).resolve().parents[2] / "docs/operations/running.md"


@pytest.mark.slow
def test_start_write_restart_and_stop():
    name = f"t{uuid.uuid4().hex[:10]}"
    example = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)[0].replace("main", name).replace("1GB", "32MB")
    serve, *steps = ([sys.executable, "-m", "shmcache.cli", *shlex.split(line, comments=True)[1:]] for line in example.splitlines())
    with tempfile.TemporaryDirectory(prefix="shmc-") as folder:
        environment = os.environ | {"SHMCACHE_RUNTIME_DIR": folder, "XDG_STATE_HOME": folder, "SHMCACHE_WORKERS": "1"}
        with subprocess.Popen(serve, env=environment, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert "is ready" in server.stdout.readline()
                for step in steps:
                    subprocess.run(step, env=environment, check=True)
                assert server.wait(60) == 0
                assert not list(Path("/dev/shm").glob(f"shmcache.{name}.*"))
            finally:
                server.terminate()
                server.wait(120)
                for region in Path("/dev/shm").glob(f"shmcache.{name}.*"):
                    region.unlink()
