"""A cutover that is disturbed leaves the source paused only with a reason, and says how to end the pause."""

import contextlib
import json
import os
import select
import shlex
import signal
import subprocess
import sys
import time

import pytest
import redis

from shmcache.cli.following.target import Target
from tests.support import preloaded
from tests.support.following import WAIT_S, address, importing, is_paused, sentinel_set, source_server
from tests.support.instance import running_instance, wait_until
from tests.support.programs import program_or_skip
from tests.support.signals import suspend
from tests.support.words import environment, in_process, refused

pytestmark = pytest.mark.slow


def lock_of(instance):
    with contextlib.ExitStack() as stack:
        return Target(instance.name, WAIT_S, stack).read_lock()


def test_abort_ends_a_cutover_that_waits_for_its_answer(source, target, start):
    running = start("--cutover")
    running.phase("open")
    start("--abort").ends(0)
    running.ends(1, "aborted")
    assert not is_paused(source) and source.client.set("old", 1)


def test_only_the_latest_cutover_can_be_answered(source, target, start):
    first = start("--cutover")
    first.phase("open")
    suspend(first.process.pid)
    second = start("--cutover")
    second.phase("open")
    second.confirm()
    first.answer("no")
    first.process.send_signal(signal.SIGCONT)
    first.phase("handed_over")
    first.ends(0)
    assert not is_paused(source) and target.set("new", 1)
    with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
        source.client.set("old", 1)


def test_a_restarted_worker_gets_the_state_again(source, instance, start):
    running = start("--cutover")
    running.phase("open")
    instance.wait_healed(0, instance.kill_worker(0))
    wait_until(lambda: lock_of(instance).state.settings, WAIT_S)
    running.process.kill()
    start("--abort").ends(0)
    assert not is_paused(source)


def test_abort_ends_the_pause_after_a_warm_restart_of_the_target(source):
    with (
        running_instance(ephemeral=False) as instance,
        importing(address(source), instance.name, "--cutover") as running,
    ):
        running.phase("open")
        running.process.kill()
        instance.stop()
        instance.start()
        with importing(address(source), instance.name, "--abort") as aborting:
            aborting.ends(0)
        assert not is_paused(source) and source.client.set("old", 1)
        assert not os.path.exists(f"/dev/shm/shmcache.{instance.name}.cutover")


def test_without_its_target_it_prints_how_to_end_the_pause(source):
    with (
        running_instance() as instance,
        importing(address(source), instance.name, "--cutover", "--timeout", 3) as running,
    ):
        running.phase("open")
        instance.stop()
        running.answer("no")
        running.ends(2, "STAY PAUSED")
        assert is_paused(source)
        for line in running.messages.splitlines():
            if "redis-cli" in line:
                words = shlex.split(line.partition("redis-cli")[2])
                subprocess.run([program_or_skip("redis-cli"), *words], check=True, capture_output=True)
    assert not is_paused(source)


def test_abort_unlocks_the_target_of_a_dead_source(source, target, start):
    running = start("--cutover")
    running.phase("open")
    source.process.kill()
    running.answer("no")
    running.ends(2, "--abort")
    start("--abort").ends(2, "CLIENT UNPAUSE")
    assert target.set("new", 1)


@pytest.mark.parametrize("command", ["client|unpause", "dump"])
def test_permissions_that_are_needed_late_are_checked_first(source, instance, target, capsys, command):
    source.client.execute_command("ACL", "SETUSER", "weak", "on", ">secret", "~*", "+@all", f"-{command}")
    url = f"redis://weak:secret@127.0.0.1:{source.port}"
    refused(in_process(capsys, "import", url, instance.name, "--cutover"), "the cutover needs", command)
    assert target.set("unlocked", 1)


def test_the_request_of_a_dead_successor_lapses(instance, start):
    running = start("--follow")
    running.phase("following")
    suspend(running.process.pid)
    with contextlib.ExitStack() as stack:
        other = Target(instance.name, WAIT_S, stack)
        lock = other.read_lock()
        other.request_stop(lock.tokens[0], {"": ("other", 0)})
        other.token, other.state = lock.tokens[0], lock.state
        assert other.publish().request and not other.publish().request


def test_a_terminal_shows_the_question_and_may_close(source, instance, target):
    """The shell and the kernel each send SIGHUP."""
    screen, terminal = os.openpty()
    command = [sys.executable, "-m", "shmcache.cli", "import", address(source), instance.name, "--cutover"]
    with preloaded.Popen(
        command, stdin=terminal, stdout=subprocess.DEVNULL, stderr=terminal, env=environment()
    ) as process:
        try:
            os.close(terminal)
            shown = b""
            while b"type yes" not in shown:
                assert select.select([screen], [], [], WAIT_S)[0], shown
                shown += os.read(screen, 4096)
            for _ in range(2):
                process.send_signal(signal.SIGHUP)
                time.sleep(0.01)
            assert process.wait(WAIT_S) == 130
        finally:
            process.kill()
            os.close(screen)
    assert not is_paused(source)


def test_the_pause_does_not_silence_the_sentinels(redis_server_program, instance):
    with (
        sentinel_set(redis_server_program) as (_, _, primary, _),
        importing(address(primary), instance.name, "--cutover") as running,
    ):
        running.phase("open")

        def held():
            clients = primary.client.client_list()
            return {one["id"] for one in clients if "b" in one["flags"] and "sentinel" in one["name"]}

        first = wait_until(held, WAIT_S)
        # A Sentinel itself replaces a connection only after 15 s.
        wait_until(lambda: not first & held(), 12)
        running.confirm()


def test_an_unreachable_replica_is_named_once(redis_server_program, source, start):
    words = ("--replicaof", "127.0.0.1", str(source.port))
    with source_server(redis_server_program, *words, password="other"):
        wait_until(lambda: source.client.info("replication")["connected_slaves"], WAIT_S)
        running = start("--cutover")
        running.phase("open")
        assert len(running.confirm()["undo"]) == 1
    assert running.messages.count("must not become a primary") == 1


def test_status_and_doctor_show_the_import(source, instance, start, capsys):
    def shown():
        checks = json.loads(in_process(capsys, "doctor", "--name", instance.name, "--json").stdout)
        text = in_process(capsys, "status", instance.name).stdout.decode()
        assert (f"import into {instance.name}" in str(checks)) == ("  import " in text)
        return text

    start("--follow").phase("following")
    assert f"locked by an import from {address(source)}" in shown()
    running = start("--cutover")
    running.phase("open")
    assert f"has paused the writes of {address(source)}" in shown()
    running.confirm()
    assert "  import " not in shown()
