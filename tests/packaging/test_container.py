"""The image under podman, built and run by the commands of docs/operations/install.md."""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip

pytestmark = [pytest.mark.long("the container image"), pytest.mark.timeout(1800)]
ROOT = Path(__file__).resolve().parents[2]
Shell = Callable[[str], str]
# runc, because crun refuses hosts with both versions of cgroups.
SETTINGS = """
[containers]
netns = "none"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
env = ["SHMCACHE_NAME=boxed", "SHMCACHE_URL=shm://boxed"]
[engine]
runtime = "runc"
tmp_dir = "{0}/tmp"
"""
STORAGE = '[storage]\ndriver = "overlay"\ngraphroot = "{0}/images"\nrunroot = "{0}/run"\n'
WAIT = "timeout 120 sh -c 'until podman exec cache shmcache exec DBSIZE; do sleep 1; done' >&2"
BUILD, RUN, RUN_WARM = re.findall(r"```sh\n((?:podman|install -d).*?)\n```", (ROOT / "docs/operations/install.md").read_text(), re.DOTALL)


@pytest.fixture(scope="module")
def podman() -> Iterator[Shell]:
    """Runs scripts whose podman has a store of its own, with the image in it."""
    root_or_skip("containers")
    for program in ("podman", "runc", "debootstrap", "rustc"):
        program_or_skip(program)
    with tempfile.TemporaryDirectory(prefix="shmc-") as folder:
        environment = dict(os.environ)
        for variable, text in (("CONTAINERS_CONF", SETTINGS), ("CONTAINERS_STORAGE_CONF", STORAGE)):
            environment[variable] = f"{folder}/{variable}"
            Path(folder, variable).write_text(text.format(folder))

        def run(script: str) -> str:
            done = subprocess.run(["sh", "-ec", script], cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
            return done.stdout.strip()

        try:
            run(f"bash tests/packaging/base_images.sh {folder} {sys.base_prefix}/")
            bases = "--build-arg RUST_IMAGE=localhost/rust-base --build-arg PYTHON_IMAGE=localhost/python-base"
            run(BUILD.replace("build", f'build --network=host --pull=never -v "$(rustc --print sysroot):/opt/rust:ro" {bases}', 1))
            yield run
        finally:
            run(f"umount -R {folder}/images/overlay || true")


@pytest.fixture
def sh(podman: Shell) -> Iterator[Shell]:
    yield podman
    podman("podman rm --all --force --time 0; podman volume rm --all")


def doctor(sh: Shell, where: str = "exec cache") -> dict[str, dict[str, str]]:
    checks = json.loads(sh(f"podman {where} shmcache doctor --json || [ $? = 1 ]"))["checks"]
    return {check["name"].removesuffix(" of boxed"): check for check in checks}


def test_the_image_is_small_and_whole(sh: Shell):
    # The stand-in for the base has this host's Python, whose size varies.
    image, base = map(int, sh("podman image inspect --format '{{.Size}}' shmcache python-base").split())
    assert image - base < 200e6
    inside = "podman run --rm --entrypoint"
    sh(f"{inside} sh shmcache -c '! command -v cc'")
    sh(f"{inside} python shmcache -c 'import cryptography.fernet, numpy, obstore, redis, compression.zstd'")
    assert "Location: /opt/shmcache/" in sh(f"{inside} pip shmcache show shmcache")


def test_data_survive_a_restart_and_a_kill(sh: Shell):
    assert sh(RUN).endswith("OK")
    assert "pid 1," in sh("podman logs cache")
    assert sh("podman exec cache stat -c %u /proc/1") == "10001"
    assert sh("podman exec cache shmcache exec --raw EVAL 'return 6 * 7' 0") == "42"
    sh("podman exec cache shmcache restart --rolling; podman stop cache")
    assert sh("podman wait cache") == "0"
    for step in ("podman start cache", "podman restart cache", "podman kill cache; podman wait cache; podman start cache"):
        sh(f"{step}; {WAIT}")
        assert sh("podman run --rm --ipc=container:cache shmcache get greeting") == "hello"
    assert "limit 6144 MB" in doctor(sh)["container memory"]["finding"]
    # A neighbour must not take its own limits for the cache's.
    beside = doctor(sh, "run --rm --ipc=container:cache --pid=container:cache")
    assert "container memory" not in beside and beside["processes"]["level"] == "warn"


def test_an_application_outlives_the_container_of_its_cache(sh: Shell):
    program = (
        "import os, shmcache, time; c = shmcache.connect('shm://default', timeout=120); c.set('k', 'old')\n"
        "while not os.path.exists('/dev/shm/go'): time.sleep(0.1)\n"
        "c.set('j', 'new'); print(c.get('k'), c.get('j'))"
    )
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="shmc-") as folder:
        start = RUN_WARM.replace("/dev/shm/cache", folder) + f"\n{WAIT}"
        sh(start)
        sh(f'podman run -d --name app -v {folder}:/dev/shm --entrypoint python shmcache -c "{program}"')
        sh("timeout 120 sh -c 'until podman exec cache shmcache get k; do sleep 1; done'")
        sh(f"podman rm --force cache; {start}; touch {folder}/go; podman wait app")
        assert sh("podman logs app 2>&1") == "b'old' b'new'"


def test_the_doctors_options_mend_a_tight_container(sh: Shell):
    space = doctor(sh, "run --rm")["space in /dev/shm"]
    assert space["level"] == "fail"

    def start(container: str = "", serve: str = "") -> dict[str, dict[str, str]]:
        limits = f"{space['container_option']} --memory=400m --cpus=1 {container}"
        sh(f"podman run -d --replace --name cache --stop-timeout=100 {limits} shmcache serve --workers 2 --data-dir data {serve}; {WAIT}")
        return doctor(sh)

    names = ("container memory", "CPU quota", "data folder")
    tight = start()
    assert [tight[name]["level"] for name in names] == ["fail", "warn", "warn"]
    sh(f"podman exec cache {tight['container memory']['command']}")
    assert doctor(sh)["container memory"]["level"] == "ok"
    larger = start(container=" ".join(tight[name]["container_option"] for name in names))
    assert [larger[name]["level"] for name in names] == ["ok"] * 3
    smaller = start(serve=" ".join(tight[name]["serve_option"] for name in names))
    assert smaller["container memory"]["level"] == "ok"
    assert smaller["CPU quota"]["finding"].startswith("1 workers, 1 CPUs")
