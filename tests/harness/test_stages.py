"""The real `.ci/run` and `scripts/test`, with programs that only record their calls and fail on request."""

import os
import subprocess

import pytest

from tests.support.checkout import ROOT

PROGRAM = """#!/bin/sh
call="${0##*/} $*"
echo "$call" >> calls
case $call in *"$FAILS"*) ;; *) exit 0 ;; esac
for word; do
    case $word in $LISTS) echo test_it >> "${word#*=}" ;; esac
done
exit 1
"""
STAGES = (
    "target/tests",
    "--durations",
    "not alone tests/engine",
    "--ignored",
    "loom",
    "clippy",
    "slow and not alone",
    "-m alone",
)


def run_ci(root, fails, lists="--failed-list=*"):
    """`id` prints nothing, so the script installs no system packages."""
    texts = {name: (ROOT / name).read_text() for name in (".ci/run", "scripts/test")}
    texts |= dict.fromkeys(("scripts/setup", ".venv/bin/python", "target/checked/bin/python"), PROGRAM)
    texts |= {f"bin/{name}": PROGRAM for name in ("cargo", "dpkg", "id", "micromamba")}
    # The lowest priority would starve these programs on a busy machine.
    texts |= {"bin/nice": '#!/bin/sh\nshift 2\nexec "$@"', "tests/test_timed.py": "@pytest.mark.alone"}
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    variables = {"HOME": root, "PATH": f"{root}/bin:{os.environ['PATH']}", "FAILS": fails, "LISTS": lists}
    done = subprocess.run(
        [root / ".ci/run"], start_new_session=True, env=variables, capture_output=True, text=True
    )
    assert not [stage for stage in STAGES if stage not in (root / "calls").read_text()], done.stderr
    return done


@pytest.mark.slow_after_first
@pytest.mark.parametrize("stage", ["none of them", *STAGES])
def test_any_stage_fails_the_run_and_the_others_still_run(tmp_path, stage):
    done = run_ci(tmp_path, stage)
    assert done.returncode == (stage in STAGES), done.stderr
    is_pytest = stage in ("--durations", "slow and not alone", "-m alone")
    assert ("scripts/test --slow @target/failed-slow" in done.stderr) == is_pytest
    assert ("scripts/test --checked --slow @target/failed-checked" in done.stderr) == ("engine" in stage)


@pytest.mark.parametrize(("fails", "passes"), [("--durations", True), ("-m pytest", False)])
def test_the_retry_of_a_timeout_decides(tmp_path, fails, passes):
    done = run_ci(tmp_path, fails, lists="--*-list=*")
    assert (done.returncode == 0, "FLAKY" in done.stderr) == (passes, passes)
