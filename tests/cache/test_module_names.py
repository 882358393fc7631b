"""Names of `shmcache.cache` that released versions have written into pickles and fingerprints."""

import importlib

import pytest

NAMES = {
    "aio": "Cache",
    "arguments": "Default Rules",
    "backend": "BackendCache Mutex ProjectCache",
    "base": "BaseCache",
    "failures": "Failure",
    "holds": "AsyncLock AsyncSemaphore BlockingLock BlockingSemaphore",
    "key_patterns": "Field Pattern",
    "memoize": "CacheInfo Memo _Plan _unpickled",
    "signatures": "Signature",
    "state": "_Marker",
    "sync": "Cache",
}


@pytest.mark.parametrize("short", NAMES)
def test_stored_names_keep_their_module(short):
    """An alias is not enough: a fingerprint contains `__module__`, so stored results would miss."""
    module = importlib.import_module(f"shmcache.cache.{short}")
    assert {getattr(module, name).__module__ for name in NAMES[short].split()} == {module.__name__}
