"""A changed, moved or foreign pickle is refused before it is loaded, on every read path."""

import hmac
import random

import pytest

import shmcache
from shmcache.cache.encoding.values import Codec, envelope_of
from shmcache.errors import DataError
from tests.support.instance import running_instance

SIZES = {"short": 10, "on the heap": 600, "for OpenSSL": 5_000, "a file": 70_000}
loaded = []


def note(padding):
    loaded.append(len(padding))
    return len(padding)


class Witness:
    """Its pickle records that it was loaded."""

    def __init__(self, size):
        self.size = size

    def __reduce__(self):
        return note, (bytes(self.size),)


@pytest.fixture(scope="module")
def instance():
    """It is private, so only the keys stand between a pickle and its reader."""
    with running_instance(workers=1) as found:
        yield found


def read(cache, method, key):
    try:
        return getattr(cache, method)(key)
    except DataError:
        # A value with a changed envelope may have no view.
        return None


@pytest.mark.parametrize("size", SIZES.values(), ids=SIZES)
@pytest.mark.parametrize(("method", "is_view"), [("get", False), ("get", True), ("view", True)])
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_only_an_intact_pickle_is_loaded(instance, client, prefix, way, method, is_view, size):
    def signed(*secrets):
        return Codec(secrets, lambda: True).encode(
            name.encode(), Witness(size), 1 << 50, (), bytes(16), is_view
        )

    name, chance = prefix + "k", random.Random(size)
    data, refused = signed(b"old"), [signed(b"foreign"), signed()]
    refused += data[:-1], data + b"."
    # Every byte of a short value. Of a longer one: the envelope, the end, and a sample of the rest.
    places = (
        range(len(data))
        if size < 100
        else [*range(envelope_of(data)[1] + 1), len(data) - 1, *chance.sample(range(len(data)), 20)]
    )
    refused += [data[:at] + bytes([data[at] ^ 1 << chance.randrange(8)]) + data[at + 1 :] for at in places]
    with shmcache.Cache(
        getattr(instance, way), prefix=prefix, pickle=["new", "old"], when_down="raise", timeout=20
    ) as cache:
        for intact in data, signed(b"new"):
            client.set(name, intact)
            assert [read(cache, method, "k") for _ in range(2)] == [size] * 2
        loaded.clear()
        client.set(prefix + "m", data)
        assert read(cache, method, "m") is None
        for changed in refused:
            client.set(name, changed)
            read(cache, method, "k")
        assert not loaded


def test_both_hashes_give_the_documented_signature():
    """The sizes cross the length from which OpenSSL hashes the payload."""
    signer, head = Codec((b"secret",)).signer, bytes(range(48))
    for size in 0, 1, 55, 56, 64, *range(4_090, 4_100):
        payload = random.Random(size).randbytes(size)
        seal = hmac.digest(
            b"secret", b"\1\0\0\0\0\0\0\0k" + head[:6] + bytes(2) + head[8:16] + bytes(32) + payload, "sha256"
        )
        assert signer.seal(b"k", head, payload) == signer.seal(b"k", head, [payload]) == seal
        assert signer.is_sealed(b"k", head[:16] + seal, memoryview(payload))
