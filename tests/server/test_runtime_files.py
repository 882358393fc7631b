"""What a cleaner of /tmp removes from the runtime folder is written again."""

import os
import shutil
import signal
from pathlib import Path

import redis

import shmcache
from shmcache.errors import ShmcacheError
from shmcache.server import stop
from shmcache.server.common.function_libraries import LibrariesFile
from shmcache.server.supervisor.runtime_files import RuntimeFiles, adopt_libraries
from tests.support.instance import running_instance, wait_until

LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"


def test_plain_files_are_gone() -> None:
    """Functions and users stay, and a gateway that is started again has its port and the users in force."""
    with running_instance(workers=1, resp="127.0.0.1:0", resp_processes=2) as instance:
        with redis.Redis(port=instance.resp_port) as client:
            client.function_load(LIBRARY)
            client.acl_setuser("kim", enabled=True, passwords=["+secret"], commands=["+@all"], keys=["*"])
            gone = [path for path in instance.folder.iterdir() if path.name.startswith(f"{instance.name}.") and path.is_file()]
            assert {path.suffix for path in gone} >= {".functions", ".users"}
            wait_until(lambda: "kim" in (instance.folder / f"{instance.name}.users").read_text(), what="written")
            # The supervisor has seen them: it looks with everything that it hears, and once a second.
            before = instance.pids_of("gateway")
            os.kill(before[0], signal.SIGKILL)
            wait_until(lambda: len(set(instance.pids_of("gateway")) - set(before)) == 1, what="a gateway again")
            for path in gone:
                path.unlink()
            assert client.fcall("answer", 0) == 42
        for pid in instance.pids_of("gateway"):
            os.kill(pid, signal.SIGKILL)

        def is_back() -> bool:
            try:
                with redis.Redis(port=instance.resp_port, username="kim", password="secret") as client:
                    return client.fcall("answer", 0) == 42
            except redis.ConnectionError:
                return False

        wait_until(is_back, 30, "the port")


def test_the_folder_is_gone(tmp_path: Path) -> None:
    """Processes make their sockets anew, and clients find them."""
    with running_instance(workers=2, runtime_dir=str(tmp_path / "run"), channels=True, resp="127.0.0.1:0") as instance:
        with shmcache.connect(instance.url) as client:
            client.set("k", "v")
        # The supervisor would put files back into a directory that is being emptied.
        shutil.rmtree((tmp_path / "run").rename(tmp_path / "gone"), ignore_errors=True)

        def serves() -> bool:
            try:
                with shmcache.connect(instance.url, timeout=1) as client, redis.Redis(port=instance.resp_port, socket_timeout=1) as other:
                    return client.set("k", "w") and other.set("l", "w") and other.get("k") == b"w"
            except (ShmcacheError, redis.RedisError):
                return False

        wait_until(serves, 30, "everything serves again")
        assert stop(instance.name) == instance.pid


def test_files_are_young(tmp_path: Path) -> None:
    """Cleaners go by age; sockets have one, too."""
    (tmp_path / "a.w0.sock").touch()
    os.utime(tmp_path / "a.w0.sock", (0, 0))
    RuntimeFiles(tmp_path, "a").look()
    assert (tmp_path / "a.w0.sock").stat().st_mtime > 0


def test_functions_of_an_earlier_release(tmp_path: Path) -> None:
    """They lie where it had its folder."""
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    new.mkdir()
    LibrariesFile(old, "a", -1).write(b"x")
    adopt_libraries(new, "a", -1, [new, old, tmp_path / "none"])
    assert LibrariesFile(new, "a", -1).read() == b"x"
    assert not list(old.iterdir())
