"""The server starts on hosts with many CPUs, and with each numeric option at its maximum."""

import contextlib
import os
import re

import pytest
import redis
from annotated_types import Le

import shmcache
from shmcache import config
from shmcache.errors import ConfigError
from shmcache.server.common.live_options import CHECKS
from shmcache.server.gateway import unsent
from shmcache.server.gateway.administration.config_commands import _SETTABLE
from tests.support.etcd import etcd_cluster
from tests.support.instance import START_S_MAX, instance_folder, running_instance, wait_until
from tests.support.programs import program_or_skip
from tests.support.replica_set import replica_set
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow
SERVED = {"listen": "tcp://127.0.0.1:0", "resp": "127.0.0.1:0"}
HUGE = 2**64
"""The maximum of an option that declares none."""
MAXIMA = {
    name: next((limit.le for limit in field.metadata if isinstance(limit, Le)), HUGE)
    for group in config.Config.model_fields.values()
    for name, field in group.annotation.model_fields.items()
    if field.annotation is int
}
REFUSED = {
    "memory": ({}, "memory: .* do not fit into /dev/shm"),
    "workers": ({}, "lower --workers"),
    "until": ({"cold": True}, "--until"),
    "tombstone_life": ({"node": 1}, "tombstone_life"),
}
"""No test instance can start with their maxima: the options that it takes to show that, and the error."""
OF_OTHER_TESTS = {"resp_processes", "failover_after"}
ODD = [2**31, 2**32, 2**63 - 1, 2**63, HUGE, "9" * 400, "9" * 5_000, "1e30", "1.0e30", "inf", "-inf", "nan"]


def serves(instance):
    (endpoint,) = (one for one in instance.snapshot().router_endpoints if one.startswith("tcp:"))
    with shmcache.connect(endpoint, timeout=60) as client, redis.Redis(port=instance.resp_port) as other:
        return client.mset({"a": 1, "b": 2}) and other.mget("a", "b") == [b"1", b"2"]


def with_faked(folder, code):
    (folder / "sitecustomize.py").write_text(f"import os\n{code}\n")
    return {"PYTHONPATH": str(folder)}


@pytest.mark.parametrize("cpus", scaled([1_024], [64, 128, 256, 1_024]))
def test_the_defaults_serve_with_many_cpus(tmp_path, cpus):
    code = f"os.sched_getaffinity, os.cpu_count = lambda pid: set(range({cpus})), lambda: {cpus}"
    with running_instance(
        environment=with_faked(tmp_path, code), workers=0, memory="1GB", channels=True, **SERVED
    ) as one:
        assert len(one.snapshot().shards) == 8 and serves(one)


def has_no_trouble(instance):
    return not re.search('Traceback|child died|"level": "error"', instance.log())


def refusal(instance):
    with instance.launch(**instance.options) as process:
        try:
            assert process.wait(START_S_MAX) in (1, 2)
        finally:
            process.terminate()
    return instance.log().splitlines()[-1]


@pytest.mark.parametrize("most", scaled([HUGE], [2**31, 2**53, 2**63, HUGE]))
def test_all_options_serve_at_their_maxima(tmp_path, most):
    options = {name: min(MAXIMA[name], most) for name in MAXIMA.keys() - REFUSED.keys() - OF_OTHER_TESTS}
    assert options["router_threads"] == 64
    options |= {"data_dir": tmp_path / "data", "aof": "everysec", "archive": f"file://{tmp_path}"}
    with (
        running_instance(channels=True, **SERVED, **options) as one,
        redis.Redis(port=one.resp_port) as client,
        client.pubsub() as subscriber,
    ):
        with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
            client.set("a", 1)
        client.config_set("min-replicas-to-write", 0)
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=60) and client.publish("news", "x") == 1
        assert serves(one) and client.save() and client.info("everything") and client.config_get("*")
        wait_until(lambda: any(path.name != "data" for path in tmp_path.iterdir()), what="the archive")
        assert one.stop() == 0 and has_no_trouble(one)


def test_a_cluster_serves_with_the_maxima_of_its_options():
    options = {
        name: MAXIMA[name] for name in ("failover_after", "ack_timeout", "tombstone_life", "unavailable_wait")
    }
    with (
        etcd_cluster(1) as etcd,
        replica_set(etcd, (1, 1), resp=SERVED["resp"], ack="standby", **options) as nodes,
    ):
        assert serves(nodes.primary())


@pytest.mark.parametrize("name", REFUSED)
def test_a_maximum_that_cannot_serve_is_refused_by_name(tmp_path, name):
    others, error = REFUSED[name]
    with instance_folder(data_dir=tmp_path, ephemeral=False, **others) as one:
        if name == "until":
            assert one.start(aof="always").stop() == 0
        one.options[name] = MAXIMA[name]
        assert re.search(error, refusal(one)) and "Traceback" not in one.log()


def test_many_redis_processes_serve():
    with running_instance(resp_processes=scaled(4, MAXIMA["resp_processes"]), **SERVED) as one:
        assert serves(one)


def test_too_few_descriptors_for_the_processes_are_refused_by_name():
    prefix = [program_or_skip("prlimit"), "--nofile=32"]
    with instance_folder(prefix=prefix, resp_processes=MAXIMA["resp_processes"], **SERVED) as one:
        assert re.search("ulimit -n.*--resp-processes", refusal(one))


@pytest.mark.parametrize("name", MAXIMA)
def test_an_odd_number_fits_the_engine_or_is_refused_by_name(name):
    (group,) = (option.group for option in config.OPTIONS if option.name == name)
    for value in (*ODD, *map(str, ODD), 10**400, 1e30, float("inf"), float("nan")):
        try:
            assert getattr(getattr(config.load({name: value}, environ={}), group), name) < 2**62
        except ConfigError as error:
            assert str(error).startswith(f"{name}: ") and not (MAXIMA[name] == HUGE == value)


def test_config_set_applies_an_odd_number_or_refuses_it_by_name(tmp_path):
    forms = {"save": "{0} {0}", unsent.OPTION: "normal {0} {0} {0} pubsub 0 0 {0}"}
    with contextlib.ExitStack() as stack:
        one = stack.enter_context(running_instance(data_dir=tmp_path, aof="everysec", **SERVED))
        port = stack.enter_context(redis.Redis(port=one.resp_port))
        native = stack.enter_context(shmcache.connect(one.tcp, timeout=60))
        for client, checks in ((port, _SETTABLE), (native, CHECKS)):
            for name in (name for name, check in checks.items() if check is not str):
                for value in (2**31 - 1, *ODD):
                    try:
                        client.config_set(name, forms.get(name, "{0}").format(value))
                    except (redis.ResponseError, shmcache.ShmcacheError) as error:
                        assert f"related to argument '{name}'" in str(error)
        port.config_set("min-replicas-to-write", 0)
        assert serves(one) and port.info("everything") and port.config_get("*") and has_no_trouble(one)


def test_a_pinned_worker_restarts_without_its_core(tmp_path):
    gone = tmp_path / "gone"
    code = (
        "pin = os.sched_setaffinity\n"
        f"is_gone = lambda: os.path.exists({str(gone)!r})\n"
        "os.sched_setaffinity = lambda pid, cores: pin(pid, {1023} if is_gone() else cores)"
    )
    with running_instance(environment=with_faked(tmp_path, code), workers=1, pin=True, **SERVED) as one:
        gone.touch()
        os.kill(one.snapshot().shards[0].owner_pid, 9)
        wait_until(lambda: "runs unpinned" in one.log())
        assert serves(one)
