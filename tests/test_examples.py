"""The Python examples of the README, the tutorial and the guides run as they stand."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import shmcache
from tests.support.instance import running_instance

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", ROOT / "docs/tutorial.md", *sorted((ROOT / "docs/guides").glob("*.md"))]


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, memory="128MB", resp="127.0.0.1:0", channels=True) as running:
        yield running


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_examples_of_a_page_run_as_one_program(page, instance, tmp_path):
    program = "\n".join(re.findall(r"^```python\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE))
    assert program, "each guide has an example"
    # Only addresses change: an example must not reach an instance of the user who runs the tests.
    program = re.sub(r"shm://\w+", instance.url, program)
    program = re.sub(r"tcp://[\d.]+:\d+", instance.tcp, program)
    program = program.replace("port=6379", f"port={instance.resp_port}")
    (tmp_path / "example.py").write_text(program)
    with shmcache.connect(instance.url) as client:
        client.flushall()
    environment = os.environ | {"SHMCACHE_URL": instance.url, "XDG_CACHE_HOME": str(tmp_path)}
    command = [sys.executable, "-W", "error::UserWarning", "example.py"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
