"""INFO tells the truth while the disk hangs."""

import pytest
import redis

from shmcache.protocol.shm.persistence import PersistenceRegion, Word
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

_HOOK = """
import os, time
from shmcache.persistence.appending import Appender

def hang():
    while os.path.exists(os.environ["HANG"]):
        time.sleep(0.005)

timed = Appender._timed
Appender._timed = lambda appender, sync: timed(appender, lambda: hang() or sync())
"""


@pytest.mark.slow
def test_info_reports_a_hung_disk(tmp_path):
    """Either the keeper itself hangs, or its fsync in the background."""
    (tmp_path / "sitecustomize.py").write_text(_HOOK)
    hang = tmp_path / "hang"
    environment = {"PYTHONPATH": str(tmp_path), "HANG": str(hang)}
    options = {"data_dir": tmp_path / "data", "aof": "everysec", "resp": "127.0.0.1:0"}
    with (
        running_instance(environment=environment, **options) as instance,
        redis.Redis(port=instance.resp_port, socket_timeout=60) as client,
    ):

        def state():
            info = client.info("persistence")
            assert info["aof_enabled"] == 1
            return info["aof_last_write_status"], "disk_stalled_seconds" in info

        with stopped(instance.child_pid("keeper")):
            # As if it had hung since the boot.
            PersistenceRegion.open(instance.name, writable=True).store(Word.TURN_MS, 1)
            assert state() == ("err", True)
            assert client.config_get("appendonly") == {"appendonly": "yes"}
        wait_until(lambda: state() == ("ok", False))
        wait_until(lambda: PersistenceRegion.open(instance.name).word(Word.TURN_MS) > 1)
        hang.touch()
        try:
            client.set("key", 1)
            wait_until(lambda: state() == ("err", True))
        finally:
            hang.unlink()
        wait_until(lambda: state() == ("ok", False))
