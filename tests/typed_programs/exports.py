"""The names that `shmcache` imports on demand have their types, and no other name is accepted."""

from typing import assert_type

import shmcache

assert_type(shmcache.connect(), shmcache.Client)
assert_type(shmcache.connect().pipeline(), shmcache.Pipeline)
assert_type(shmcache.aio.connect(), shmcache.aio.Client)
assert_type(shmcache.Cache().client, shmcache.Client)
assert_type(shmcache.aio.Cache().client, shmcache.aio.Client)
assert_type(shmcache.errors.ResponseError("ERR", "wrong").code, str)
shmcache.conect()  # type: ignore[attr-defined]
