"""After a crash, a write returns its true result or OutcomeUnknown. Only plain writes may be repeated."""

import contextlib
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, product

import pytest

from shmcache.errors import OutcomeUnknown, Unavailable
from tests.client.faults.proxy import REQUEST_STEPS, Fault
from tests.client.faults.rig import (
    CONCURRENT_CASES_MAX,
    KINDS,
    TCP_KINDS,
    TIMEOUT_S,
    check_all,
    instances_of,
    running_servers,
)
from tests.client.faults.writes import FORMS, WriteLog
from tests.support.instance import wait_until
from tests.support.programs import program_or_skip, skip_for_lack
from tests.support.signals import stopped
from tests.support.tiers import scaled
from tests.support.timing import NEVER_S

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers(keys, tmp_path_factory):
    """Their replies wait for the keeper's fsync, so a stopped keeper holds executed writes at the workers."""
    with running_servers(keys, tmp_path_factory.mktemp("data"), workers=2, aof="always") as found:
        yield found


def kill(servers, role):
    for pid in pids_of(servers, role):
        os.kill(pid, signal.SIGKILL)


def pids_of(servers, role):
    found = []
    for instance in instances_of(servers):
        found += wait_until(lambda instance=instance: instance.pids_of(role), what=f"a {role}")
    return found


def check_outcomes(writes):
    def check(kind, retry_writes, *rest):
        write = writes[kind, retry_writes, *rest]
        assert write.survived_crash(retry_writes), write

    check_all(check, writes)


def kill_at_steps(servers, role, cases):
    """The proxies hold all cases at their steps, so that one kill serves them all."""
    writes, proxies, calls = {}, [], []
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(len(cases)))
        for case in cases:
            kind, retry_writes, faults, name = case
            proxy, caller = stack.enter_context(servers[kind].proxied(kind, retry_writes=retry_writes))
            if faults[0].step in REQUEST_STEPS:
                caller.call(lambda client: client.ping())
            proxy.inject(*faults)
            writes[case] = servers[kind].write(name)
            proxies.append(proxy)
            calls.append((writes[case].run, caller))
        futures = [pool.submit(*call) for call in calls]
        running = list(zip(proxies, futures, strict=True))
        wait_until(lambda: all(proxy.is_paused or call.done() for proxy, call in running), TIMEOUT_S)
        kill(servers, role)
        for proxy in proxies:
            proxy.release()
        for future in futures:
            future.result()
    check_outcomes(writes)


@pytest.mark.parametrize("role", ["worker", "router"])
def test_a_kill_at_each_step_of_a_request(servers, role):
    steps = [(Fault(step, "pause"),) for step in (0, 2, *REQUEST_STEPS)]
    in_recovery = (Fault("before reply", "reset"), Fault(2, "pause"))
    retries, names = cycle((True, False, True)), cycle(FORMS)
    places = product(TCP_KINDS, [*steps, in_recovery], range(scaled(1, 6)))
    cases = [(kind, next(retries), faults, next(names)) for kind, faults, _ in places]
    for start in range(0, len(cases), CONCURRENT_CASES_MAX):
        kill_at_steps(servers, role, cases[start : start + CONCURRENT_CASES_MAX])


@pytest.mark.parametrize(
    ("role", "kinds"), [("worker", KINDS), ("router", TCP_KINDS)], ids=["worker", "router"]
)
def test_a_kill_between_a_write_and_its_reply_ends_the_call_before_its_timeout(servers, role, kinds):
    writes = {case: servers[case[0]].write(case[2]) for case in product(kinds, (True, False), FORMS)}
    with contextlib.ExitStack() as stack:
        pool = ThreadPoolExecutor(len(writes))
        stack.callback(pool.shutdown, wait=False)
        callers = {
            (kind, retries): stack.enter_context(
                servers[kind].caller(kind, retry_writes=retries, timeout=NEVER_S)
            )
            for kind, retries in product(kinds, (True, False))
        }
        check_all(lambda caller: caller.warm_up(), callers.values())
        with stopped(*pids_of(servers, "keeper")):
            futures = [pool.submit(write.run, callers[case[:2]]) for case, write in writes.items()]
            for write in writes.values():
                wait_until(lambda write=write: any(write.executions()), TIMEOUT_S, f"{write.name} runs")
            kill(servers, role)
        for future in futures:
            future.result(TIMEOUT_S)
    check_outcomes(writes)
    assert all(isinstance(writes[kind, False, "SET"].result, OutcomeUnknown) for kind in kinds)


def test_sets_that_begin_while_a_worker_restarts_run_once(servers):
    writes = [(kind, servers[kind].write("SET")) for kind in KINDS for _ in range(scaled(4, 20))]
    with contextlib.ExitStack() as stack:
        callers = {kind: stack.enter_context(servers[kind].caller(kind)) for kind in KINDS}
        pool = stack.enter_context(ThreadPoolExecutor(len(writes)))
        check_all(lambda caller: caller.warm_up(), callers.values())
        with stopped(*(instance.pid for instance in instances_of(servers))):
            kill(servers, "worker")
            wait_until(lambda: not any(one.pids_of("worker") for one in instances_of(servers)))
            futures = [pool.submit(write.run, callers[kind]) for kind, write in writes]
            with pytest.raises(TimeoutError):
                futures[0].result(scaled(0.6, 1.6))
    assert not [(kind, write) for kind, write in writes if not write.ran_once()]


def test_a_write_whose_timeout_has_passed_never_starts_after_a_reboot(keys):
    """The servers' monotonic clocks go back by a day, so every earlier deadline is in their future."""
    ahead = [program_or_skip("unshare"), "--time", "--monotonic=86400", "--boottime=86400"]
    entered = subprocess.run([*ahead, "readlink", "/proc/self/ns/time"], capture_output=True, text=True)
    if entered.returncode or entered.stdout.strip() == os.readlink("/proc/self/ns/time"):
        skip_for_lack("root and Linux 6.1, to execute a program in a time namespace")

    def reboot(instance):
        instance.prefix = []
        instance.start()

    def check(kind):
        callers[kind].warm_up()
        with contextlib.closing(WriteLog(servers[kind].instance)) as log:
            assert [log.count(f"{kind} {when}") for when in ("down", "stopped")] == [0, 0]

    with running_servers(keys, workers=1, prefix=ahead) as servers, contextlib.ExitStack() as stack:
        callers = {kind: stack.enter_context(servers[kind].caller(kind)) for kind in TCP_KINDS}
        check_all(lambda caller: caller.warm_up(), callers.values())
        check_all(lambda instance: instance.stop(), instances_of(servers))
        check_all(lambda kind: callers[kind].time_out("SET", f"{kind} down", 1), TCP_KINDS * 5)
        check_all(reboot, instances_of(servers))
        check_all(lambda caller: caller.warm_up(), callers.values())
        with stopped(*pids_of(servers, "worker")):
            check_all(lambda kind: callers[kind].time_out("SET", f"{kind} stopped", 1), TCP_KINDS)
        check_all(check, TCP_KINDS)


def test_a_write_to_a_server_that_is_down_is_reported_as_not_executed(servers):
    """Only a write that is sent before the client has seen its connection close is in doubt."""

    def check(kind):
        wait_until(lambda: callers[kind].time_out("INCR", "down") is Unavailable, TIMEOUT_S, "Unavailable")

    with contextlib.ExitStack() as stack:
        callers = {kind: stack.enter_context(servers[kind].caller(kind)) for kind in TCP_KINDS}
        check_all(lambda caller: caller.warm_up(), callers.values())
        with stopped(*(instance.pid for instance in instances_of(servers))):
            kill(servers, "router")
            wait_until(lambda: not any(one.pids_of("router") for one in instances_of(servers)))
            check_all(check, TCP_KINDS)
        check_all(lambda caller: caller.warm_up(), callers.values())
    assert not any(server.log.count("down") for server in servers.values())
