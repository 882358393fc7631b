"""Observers of the primary's files: the AOF, a snapshot, and the export of a data directory."""

import contextlib
import shutil
import sys

from tests.atomicity.clients import Port
from tests.atomicity.judge import Witness
from tests.support import preloaded
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

OBSERVERS = ("AOF", "export", "snapshot")


def copy_files(chain, wait_for_write):
    """While the writer runs, save a snapshot, and copy the files as a crash of the host would leave them."""
    with contextlib.closing(Port(chain.primary.resp_port)) as port:

        def is_saved():
            wait_for_write()
            # It fails if SWAPDB of a full cache overruns the log.
            return port.call("SAVE") == b"OK"

        wait_until(is_saved, 120, "a snapshot")
    wait_for_write()
    with stopped(chain.primary.child_pid("keeper")):
        # The relay may rename its temporary file meanwhile.
        shutil.copytree(
            chain.data_dir, chain.folder / "copy" / "data", ignore=shutil.ignore_patterns("ancestry.new")
        )


def observe_files(chain, states, workers):
    """Load the copy in each way, and return the witnesses."""
    folder = chain.folder / "copy"
    data_dir = folder / "data"
    newest = max(int(path.name) for path in (data_dir / "snapshots").iterdir() if path.name.isdecimal())
    _run("snapshot", "export", folder / "snapshot", "--data-dir", data_dir, "--number", newest)
    options = {"workers": workers, "memory": "256MB", "resp": "127.0.0.1:0"}
    # An export of the directory needs a closed AOF, as this instance leaves it.
    with running_instance(data_dir=data_dir, aof="everysec", **options) as loaded:
        witnesses = [_observe("AOF", loaded, states)]
    _run("snapshot", "export", folder / "export", "--data-dir", data_dir)
    with running_instance(**options) as empty:
        for name in ("snapshot", "export"):
            _run("snapshot", "import", folder / name, empty.name)
            witnesses.append(_observe(name, empty, states))
    shutil.rmtree(folder)
    return witnesses


def _observe(name, instance, states):
    witness = Witness(name, states)
    with contextlib.closing(Port(instance.resp_port)) as port:
        for view in states.views:
            witness.observe(port, view)
        if name == "snapshot":
            # The export follows in the same instance.
            port.pipeline(["FLUSHALL", "FUNCTION FLUSH"])
    return witness


def _run(*words):
    command = [sys.executable, "-m", "shmcache.cli", *map(str, words)]
    done = preloaded.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, (words, done.stdout, done.stderr)
