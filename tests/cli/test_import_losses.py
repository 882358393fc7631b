"""Exit code 0 of an import means that everything arrived. Whatever did not is counted."""

import contextlib
import json

import pytest
import redis

import shmcache
from shmcache.cli.moving.loading import Loader
from shmcache.cli.moving.records import Record
from shmcache.cli.moving.redis_copy import RedisSource
from shmcache.cli.moving.redis_node import Address
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.redis_files import LATER, LIBRARY
from tests.support.words import in_process

VALUE = "v" * 10_000


@pytest.fixture(scope="module")
def instance():
    with running_instance(memory="16MB", workers=2, fixed_shares=True) as running:
        yield running


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=30) as found:
        found.flushall()
        yield found


@pytest.fixture
def source(redis_server_program, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with real_redis(redis_server_program, "--databases", "40") as running:
        yield running


@pytest.fixture
def load(instance, client, capsys, tmp_path):
    def run(items, *words, url=instance.name):
        (tmp_path / "export").write_text("\n".join(map(json.dumps, items)))
        return in_process(capsys, "snapshot", "import", tmp_path / "export", url, "--json", *words)

    return run


def counts(done):
    found = json.loads(done.stdout)
    assert done.returncode == (1 if found["other_types"] else 0), done.stderr
    return found["written"], found["other_types"]


def strings(count, prefix="k"):
    return [{"key": f"{prefix}{number}", "value": VALUE} for number in range(count)]


def as_user(source, rules):
    source.client.execute_command("ACL", "SETUSER", "user", "reset", "on", ">p", *rules.split())
    return f"redis://user:p@127.0.0.1:{source.port}"


def fill_databases(source, *databases):
    for database in databases:
        with redis.Redis(port=source.port, db=database) as other:
            other.set("key", database)


@pytest.mark.parametrize("rules", ["-memory", "-memory -strlen -hlen"])
def test_keys_are_read_in_batches_without_memory_usage(source, instance, client, capsys, rules):
    pipeline = source.client.pipeline()
    for number in range(300):
        pipeline.set(f"text{number}", 1).hset(f"hash{number}", "field", 1)
    pipeline.execute()
    source.client.config_resetstat()
    done = in_process(capsys, "import", as_user(source, f"~* +@all {rules}"), instance.name, "--json")
    assert counts(done) == (600, {})
    assert source.client.info("stats")["total_reads_processed"] < 100


@pytest.mark.parametrize("code", [29, 30, 31, 32, 242])
def test_a_file_with_hash_templates_names_them(instance, capsys, tmp_path, code):
    (path := tmp_path / "dump.rdb").write_bytes(b"REDIS0015" + bytes([code]) + bytes(50))
    done = in_process(capsys, "snapshot", "import", path, instance.name)
    assert done.returncode
    assert b"hash templates of Redis 8.10" in done.stderr


def test_hash_templates_are_imported_from_a_server(source, instance, client, capsys, monkeypatch):
    """The tests' Redis is older, so only the type of its payload is that of a template."""
    source.client.pipeline().hset("user", mapping={"name": "x", "age": 3}).expire("user", 500).execute()

    def ask(self, questions, ask=RedisSource._ask):
        answers = zip(questions := list(questions), ask(self, questions), strict=True)
        return [(b"\x1d" if asked[0] == "DUMP" else one, other) for (asked, _), (one, other) in answers]

    monkeypatch.setattr(RedisSource, "_ask", ask)
    assert counts(in_process(capsys, "import", as_user(source, "~* +@all"), instance.name, "--json")) == (
        1,
        {},
    )
    assert client.hgetall("user") == {b"name": b"x", b"age": b"3"}
    assert client.ttl("user") > 0
    assert "cmdstat_hgetall" in source.client.info("commandstats")


def test_large_values_are_read_alone_without_memory_usage(source):
    source.client.pipeline().setrange("text", 5 << 20, "x").rpush("list", *range(20_000)).execute()
    source.client.set("small", 1)
    with contextlib.closing(RedisSource(Address(as_user(source, "~* +@all -memory")))) as origin:
        for key in (b"text", b"list"):
            source.client.config_resetstat()
            next(origin.records([b"small", key]))
            assert source.client.info("commandstats")["cmdstat_pttl"]["calls"] == 1


def test_all_databases_arrive_without_info(source, instance, client, capsys):
    fill_databases(source, 0, 3, 15, 39)
    done = in_process(capsys, "import", as_user(source, "~* +@all -@dangerous"), instance.name, "--json")
    assert counts(done) == (3, {"string of database 39": 1})
    with shmcache.connect(instance.url, db=15) as other:
        assert other.get("key") == b"15"


@pytest.mark.parametrize(
    ("rules", "written", "reason"),
    [
        ("~* +@all -@dangerous -select", 2, "list of databases"),
        ("~* +@all -select", 2, "database 3"),
        ("~key +@all", 2, "may not read"),
        ("~* +@all -@dangerous -dbsize -function", 3, "libraries"),
    ],
)
def test_what_the_user_may_not_read_is_counted(source, instance, client, capsys, rules, written, reason):
    fill_databases(source, 0, 3)
    source.client.set("other", 1)
    found, missing = counts(in_process(capsys, "import", as_user(source, rules), instance.name, "--json"))
    assert found == written
    assert [reason in text for text in missing] == [True]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("transport", ["url", "tcp"])
def test_evicted_keys_are_counted(instance, client, load, transport):
    done = load(strings(3_000), url=getattr(instance, transport))
    there = client.dbsize()
    assert counts(done) == (there, {"evicted": 3_000 - there})


def test_evicting_only_older_keys_is_no_loss(client, load):
    load(strings(2_000, "old"))
    evicted = client.info()["evicted_keys"]
    done = load(strings(20))
    assert client.info()["evicted_keys"] > evicted
    lost = 20 - client.exists(*(f"k{number}" for number in range(20)))
    assert counts(done) == (20 - lost, {"evicted": lost} if lost else {})


def interrupt_at_page(monkeypatch, last):
    scan, pages = RedisSource.scan, iter(range(1_000_000))

    def interrupted(*arguments):
        if next(pages) == last:
            raise KeyboardInterrupt
        return scan(*arguments)

    monkeypatch.setattr(RedisSource, "scan", interrupted)


def test_evictions_before_a_resume_are_counted(source, instance, client, capsys, monkeypatch):
    source.client.mset({f"k{number}": VALUE for number in range(3_000)})
    words = ("import", source.url, instance.name, "--page", "100", "--json")
    interrupt_at_page(monkeypatch, 25)
    assert in_process(capsys, *words).returncode == 130
    _, missing = counts(in_process(capsys, *words, "--resume"))
    assert sum(missing.values()) == 3_000 - client.dbsize()


def test_a_restart_of_the_target_loses_nothing_silently(source, capsys, monkeypatch):
    source.client.mset({f"k{number}": 1 for number in range(300)})
    with running_instance(workers=1) as target, shmcache.connect(target.url, timeout=30) as client:
        words = ("import", source.url, target.name, "--page", "50", "--json")
        interrupt_at_page(monkeypatch, 3)
        assert in_process(capsys, *words).returncode == 130
        with Loader(client, keep=False, timeout=30) as loader:
            loader.add("line 1", Record(b"early", "string", b"1", 0))
            loader.flush()
            target.stop()
            target.start(cold=True)
            loader.finish()
        assert (loader.counts.written, loader.counts.other.total()) == (0, 1)
        assert counts(in_process(capsys, *words, "--resume")) == (300, {})
        assert client.dbsize() == 300


def page(number, **more):
    return {"key": "list", "type": "list", "value": [str(number)], "append": number > 0, **more}


def test_pages_of_an_expired_collection_are_skipped_after_a_kept_key(client, load):
    client.set("there", 1)
    items = [{"key": "there", "value": "2"}, page(0, expires_ms=5), page(1, expires_ms=5)]
    assert counts(load(items, "--keep")) == (0, {})
    assert client.keys() == [b"there"]


def test_a_collection_evicted_between_its_pages_is_not_left_partial(client):
    def record(number):
        return Record(b"list", "list", shmcache._engine.make_dump("list", [b"%d" % number]), 0, number > 0)

    with Loader(client, keep=False, timeout=30) as loader:
        loader.add("line 1", record(0))
        loader.flush()
        client.delete("list")
        loader.add("line 2", record(1))
        loader.add("line 3", record(2))
        loader.finish()
    assert (loader.counts.written, loader.counts.other, client.keys()) == (0, {"evicted": 1}, [])


def test_a_hash_keeps_its_ttl_when_its_first_page_has_expired(client, load):
    about = {"key": "hash", "type": "hash", "expires_ms": LATER}
    items = [about | {"value": [["old", "1", 5]]}, about | {"value": [["new", "1"]], "append": True}]
    assert counts(load(items)) == (1, {})
    assert (client.hgetall("hash"), client.pexpiretime("hash")) == ({b"new": b"1"}, LATER)


def test_a_failed_import_leaves_no_partial_collection(client, load):
    done = load([{"key": "a", "value": "1"}, page(0), page(1), page(2, value=None)])
    assert done.returncode == 1
    assert b"1 keys written; the rest was not imported" in done.stderr
    assert client.keys() == [b"a"]


def test_a_library_whose_function_name_is_taken_is_counted(source, instance, client, capsys):
    source.client.function_load(LIBRARY.format("one"))
    client.execute_command("FUNCTION", "LOAD", LIBRARY.format("one").replace("name=one", "name=other"))
    _, missing = counts(in_process(capsys, "import", source.url, instance.name, "--json"))
    assert ["already exists" in reason for reason in missing] == [True]
