"""Strings that grow: disk and replicas get what was added, not the whole value each time."""

from pathlib import Path

import pytest

import shmcache
from tests.persistence.calls import begin_cold
from tests.replication.pairs import pair, wait_caught_up, wait_equal

PIECE = bytes(range(100))
COUNT = 20_000


@pytest.mark.slow
def test_a_growing_value_costs_what_it_grows_by(tmp_path: Path) -> None:
    """2 MB in 20,000 pieces, beside bits and bytes in the middle; the same after a start from disk."""
    with (
        pair({"data_dir": str(tmp_path), "aof": "everysec", "ephemeral": False}) as (one, two),
        shmcache.connect(one.url) as client,
        shmcache.connect(two.url) as reader,
    ):
        expected = bytearray()
        for start in range(0, COUNT, 1000):
            with client.pipeline(transaction=False) as pieces:
                for number in range(start, start + 1000):
                    pieces.append("text", PIECE)
                    pieces.execute_command("SETBIT", "bits", number * 100, 1)
                assert pieces.execute()[-2] == (start + 1000) * len(PIECE)
            expected += PIECE * 1000
            client.setrange("text", start, "x")
            expected[start : start + 1] = b"x"
        client.expire("text", 1000)
        wait_caught_up(two)
        wait_equal(one, two)
        assert reader.get("text") == expected
        one.stop()
        written = sum(path.stat().st_size for path in tmp_path.glob("log/*.aof"))
        assert written < 4 * len(expected) + COUNT * 100
        begin_cold(one)
        with shmcache.connect(one.url) as client:
            assert client.get("text") == expected
            assert client.execute_command("BITCOUNT", "bits") == COUNT
            assert 0 < client.ttl("text") <= 1000
