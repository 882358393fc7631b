"""A user's key may begin with `tag:`, `lock:` or `limit:`. An actual collision raises DataError."""

import pytest

from shmcache.errors import DataError

CALLS = [
    lambda cache, key: cache.get(key),
    lambda cache, key: cache.get_many(["other", key]),
    lambda cache, key: cache.view(key),
    lambda cache, key: cache.get_or_compute(key, list),
    lambda cache, key: cache.get_or_compute_many(
        [key.partition(":")[2]], list, key=key.split(":")[0] + ":{}"
    ),
    lambda cache, key: cache.set(key, 1),
    lambda cache, key: cache.set_many({key: "text"}, tags=["other"]),
    lambda cache, key: cache.add(key, 1),
    lambda cache, key: cache.touch(key, 1),
    lambda cache, key: cache.incr(key),
    lambda cache, key: cache.pop(key),
]
LIKE_RESERVED = ["8 bytes.", "ääää", 12345678, -1234567, b"", b"\xff2345678", "10c4ed" + "0" * 18, "a" * 24]


def test_no_call_reads_or_replaces_a_tag(cache):
    cache.set("post", 1, tags=["rust"])
    for call in CALLS:
        with pytest.raises(DataError, match="is used both for a value and for a tag"):
            call(cache, "tag:rust")
    assert cache.get("post") == 1
    assert cache.delete("tag:rust") and cache.get("post") is None


def test_no_call_reads_or_replaces_a_lock(cache, local):
    with local.lock("import"):
        for call in CALLS:
            with pytest.raises(DataError, match="used both for a value and for a lock"):
                call(cache, "lock:import")


def test_no_generation_passes_for_text(local):
    """One in a hundred strings of eight random bytes is valid UTF-8."""
    for start in range(0, 800, 16):
        local.set("post", 1, tags=range(start, start + 16))
    for number in range(800):
        with pytest.raises(DataError):
            local.get(f"tag:{number}")


@pytest.mark.parametrize("value", LIKE_RESERVED)
def test_a_value_is_not_taken_for_a_tag_or_lock(local, value):
    for key in ("tag:a", "lock:a"):
        local.set(key, value, ttl=50)
        assert local.get(key) == value and local.get_or_compute(f"{key}b", lambda: value) == value
    assert set(local.keys()) == {"tag:a", "lock:a", "tag:ab", "lock:ab"}
    for store in (
        lambda: local.set("post", 1, tags=["a"]),
        lambda: local.set("post", 1, 3600, tags=["a"]),
        lambda: local.get_or_compute("post", list, tags=["a"]),
    ):
        with pytest.raises(DataError, match="used both for a value and for a tag"):
            store()
    assert local.get("tag:a") == value and 40 < local.ttl("tag:a") <= 50


def test_the_first_call_that_tags_a_key_with_itself_raises(cache):
    with pytest.raises(DataError, match="used both for a value and for a tag"):
        cache.get_or_compute("tag:a", list, tags=["a"])
    with pytest.raises(DataError, match="used both for a value and for a tag"):
        cache.set("tag:b", 1, tags=["b"])


def test_a_lock_does_not_wait_for_a_value(local):
    local.set("lock:door", {"open": True})
    with pytest.raises(DataError, match="used both for a value and for a lock"):
        local.lock("door", timeout=1).acquire()
    assert local.get("lock:door") == {"open": True}


def test_a_semaphore_and_a_value_do_not_meet(local):
    with local.semaphore("api", 1):
        assert local.get_or_compute("limit:api", lambda: 5) == 5 and local.incr("limit:api") == 6
        assert not local.semaphore("api", 1).acquire(blocking=False)


def test_what_earlier_releases_stored_keeps_its_meaning(local, client, prefix):
    client.mset({f"{prefix}tag:page": "Pythonic", f"{prefix}lock:owner": "a" * 24})
    assert local.get_many(["tag:page", "lock:owner"]) == {"tag:page": "Pythonic", "lock:owner": "a" * 24}
    for generation in (b"\x80\x01random", b"z#Q~8&k!"):
        client.set(f"{prefix}tag:old", generation)
        local.set("post", 1, tags=["old"])
        assert local.get("post") == 1 and "tag:old" not in list(local.keys())
