"""The key that signs pickles: where it comes from, and what a program without one is told."""

import dataclasses
import os
import pickle
import re
import subprocess
import sys
import threading

import pydantic
import pytest

import shmcache
from shmcache.cache.encoding.pickle_keys import FILE_VARIABLE, VARIABLE, secret_keys
from shmcache.errors import ConfigError, DataError
from tests.support.owners import root_or_skip

NEW, OLD = "3f9c1a7be0d24c58a1b6", "q+Zk/8wLr2Vd0aTyHn4="


@dataclasses.dataclass
class Point:
    x: int


class User(pydantic.BaseModel):
    name: str


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.delenv(FILE_VARIABLE, raising=False)


@pytest.fixture
def key_file(tmp_path, monkeypatch):
    path = tmp_path / "pickle.key"
    path.touch(0o640)
    monkeypatch.setenv(FILE_VARIABLE, str(path))
    return path


@pytest.fixture
def shared(instance, prefix):
    """Makes caches of an instance that is not private."""
    made = []

    def one(**options):
        made.append(shmcache.Cache(instance.url, prefix=prefix, **options))
        return made[-1]

    yield one
    for cache in made:
        cache.close()


@pytest.mark.parametrize("value", [Point(1), User(name="Ann"), {"users": [User(name="Ann")]}])
@pytest.mark.needs_server
def test_the_first_error_names_a_line_that_fixes_it(shared, monkeypatch, value):
    cache = shared()
    for store in (
        lambda: cache.set("key", value),
        lambda: cache.add("key", value, tags=["tag"]),
        lambda: cache.get_or_compute("key", lambda: value),
        cache.memoize(60, version=1)(lambda: value),
    ):
        with pytest.raises(DataError, match=r"is a (Point|User), which needs pickle") as raised:
            store()
        line = re.search("`(export .*)`", str(raised.value))[1]
    printed = subprocess.check_output(["sh", "-c", f"{line}; printenv {VARIABLE}"], text=True)
    monkeypatch.setenv(VARIABLE, printed)
    shared().set("key", value)
    assert shared().get("key") == value


def test_a_value_that_pickle_refuses_gets_advice(shared):
    @dataclasses.dataclass
    class Local:
        x: int

    with pytest.raises(DataError, match="top level of a module"):
        shared(pickle=NEW).set("key", Local(1))
    with pytest.raises(DataError, match=r"TypeError\. Store plain data") as raised:
        shared(pickle=NEW).set("key", Point(threading.Lock()))
    assert "lock" in str(raised.value.__cause__)


def test_variable_file_and_argument_are_the_same_key(shared, monkeypatch, key_file):
    shared(pickle=[OLD]).set("old", Point(1))
    key_file.write_text(f"{NEW}\n{OLD}\n")
    by_file = shared()
    by_file.set("new", Point(2))
    assert by_file.get("old") == Point(1)
    monkeypatch.setenv(FILE_VARIABLE, "")
    monkeypatch.setenv(VARIABLE, NEW)
    assert shared().get_many(["old", "new"]) == {"new": Point(2)}
    assert shared(pickle=OLD).get_many(["old", "new"]) == {"old": Point(1)}
    assert NEW.encode() not in pickle.dumps(shared())


@pytest.mark.parametrize("text", [f"{NEW},{OLD}", f" {NEW}, {OLD}\r\n", f'"{NEW},{OLD}"', f"{NEW}\n{OLD}"])
def test_forms_of_the_variable(monkeypatch, text):
    monkeypatch.setenv(VARIABLE, text)
    assert secret_keys(()) == (NEW.encode(), OLD.encode())


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    "text",
    [
        f"{NEW}\n{OLD}",
        f"{NEW}\r\n{OLD}\r\n\r\n",
        f"{NEW}\r{OLD}\r",
        f"\n  '{NEW}' \n\t\n{OLD}\t\n",
        f"####################\n# clé de production\n{NEW}\n #retired-at-the-end-of-May\n{OLD}\n",
    ],
)
def test_forms_of_the_file(key_file, text, encoding):
    key_file.write_bytes(text.encode(encoding))
    assert secret_keys(()) == (NEW.encode(), OLD.encode())


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "holds no key"),
        (b"# only a comment\n", "holds no key"),
        (f"Pickle key of the shop\n{NEW}".encode(), "line 1: a key needs at least 16"),
        (f"{NEW}\n{OLD} # old".encode(), "line 2: a key needs"),
        (f"{NEW}\u200b".encode(), "printable ASCII"),
        (bytes(range(1, 9)) * 4, "openssl rand -hex"),
        (f"{VARIABLE}={NEW}".encode(), "only the key"),
        (NEW.encode() * 4000, "no key file"),
    ],
    ids=range(8),
)
def test_a_bad_file_is_refused_without_showing_it(key_file, data, message):
    key_file.write_bytes(data)
    with pytest.raises(ConfigError, match=message) as raised:
        shmcache.Cache()
    assert str(key_file) in str(raised.value) and NEW not in str(raised.value)


def test_bad_settings_are_named(key_file, monkeypatch):
    key_file.write_text(NEW)
    key_file.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod o="):
        shmcache.Cache()
    key_file.unlink()
    with pytest.raises(ConfigError, match=f"{FILE_VARIABLE}: .*No such file"):
        shmcache.Cache()
    monkeypatch.setenv(VARIABLE, "secret")
    with pytest.raises(ConfigError, match="only one of"):
        shmcache.Cache()
    monkeypatch.delenv(FILE_VARIABLE)
    with pytest.raises(ConfigError, match=f"{VARIABLE}: a key needs at least 16"):
        shmcache.Cache()


def test_swapped_variables_are_refused_without_showing_the_key(key_file, monkeypatch):
    key_file.write_text(NEW)
    monkeypatch.setenv(FILE_VARIABLE, NEW * 2)
    with pytest.raises(ConfigError, match=f"put the key into {VARIABLE}") as raised:
        shmcache.Cache()
    assert NEW not in str(raised.value)
    monkeypatch.delenv(FILE_VARIABLE)
    monkeypatch.setenv(VARIABLE, str(key_file))
    with pytest.raises(ConfigError, match=f"put the path into {FILE_VARIABLE}"):
        shmcache.Cache()


def test_a_mounted_secret_may_be_readable_by_all(key_file):
    root_or_skip("mount namespaces")
    key_file.write_text(NEW)
    key_file.chmod(0o444)
    script = f'mount --bind -o ro "${FILE_VARIABLE}" "${FILE_VARIABLE}" && exec "$@"'
    program = [sys.executable, "-c", "import shmcache; shmcache.Cache()"]
    subprocess.run(["unshare", "--mount", "sh", "-c", script, "sh", *program], env=os.environ, check=True)
