"""ACL files that Redis and Valkey saved load, and never allow more here than there."""

import shutil
from pathlib import Path

import pytest
import redis

from shmcache.server.gateway import catalogue  # noqa: F401 (registers the commands)
from shmcache.server.gateway.acl.shared import read_users, text_of
from shmcache.server.gateway.acl.users import BadRule, parse
from shmcache.server.gateway.rows import find
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis

FIXTURES = Path(__file__).parents[1] / "fixtures" / "redis"


def allows(user, command):
    words = command.encode().split()
    return user.denial(find(words[0]), words) is None


@pytest.mark.parametrize("server", ["redis-7.0", "redis-8.8", "valkey-9.1"])
def test_saved_files(server):
    loaded = read_users(FIXTURES / server / "users.acl")
    for users in (loaded, parse(text_of(loaded))):
        assert users["default"].may_everything
        assert {*users["replica"].root.without_effect} == {"+psync"}
        for name, allowed, denied in (
            ("replica", "PING", "GET a"),
            ("app", "CLIENT SETNAME a", "FLUSHALL"),
            ("app", "GET app:1", "GET other"),
            ("reader", "SET own:1 1", "SET other 1"),
        ):
            assert (allows(users[name], allowed), allows(users[name], denied)) == (True, False)


def test_every_command_of_a_real_redis_may_stand_in_a_rule(redis_server_program):
    with real_redis(redis_server_program) as server:
        names = [name.decode() for name in server.client.command_list()]
        names += ["@" + name for name in server.client.acl_cat()]
    for name in (*names, "json.get", "@json", "hotkeys|get"):
        assert parse(f"user a +{name} -{name}")["a"].root.words == [f"-{name.lower()}"]


@pytest.mark.parametrize("rule", ["-flushal", "-@dangerus", "-client|kil", "-get|a.b", "db=", "db=x"])
def test_a_misspelled_rule_is_still_refused(rule):
    with pytest.raises(BadRule):
        parse(f"user a +@all {rule}")


def test_database_limits_never_allow_more():
    users = parse(
        "user limited ~* &* db=1 +@all (~own alldbs +get)\n"
        "user none ~* &* resetdbs +@all\n"
        f"user all ~* &* db={','.join(map(str, range(16)))} +@all"
    )
    assert [allows(users["limited"], command) for command in ("GET own", "GET other")] == [True, False]
    assert not allows(users["none"], "GET other")
    assert users["all"].may_everything


def test_the_server_starts_logs_and_saves_the_rules(tmp_path):
    path = Path(shutil.copy(FIXTURES / "valkey-9.1" / "users.acl", tmp_path))
    with running_instance(workers=1, resp="127.0.0.1:0", resp_acl_file=str(path)) as instance:
        assert all(text in instance.log() for text in ("+psync", "db=1,2"))
        with redis.Redis(port=instance.resp_port, username="tenant", password="any") as tenant:
            for _ in range(20):
                # Often enough for the native path to take the connection, if it were allowed to.
                with pytest.raises(redis.exceptions.NoPermissionError):
                    tenant.get("key")
        with redis.Redis(port=instance.resp_port) as admin:
            admin.execute_command("ACL", "SETUSER", "app", "+pfdebug")
            admin.acl_save()
        assert "+pfdebug" in instance.log()
    assert all(text in path.read_text() for text in ("+psync", "-client|capa", "db=1,2"))
