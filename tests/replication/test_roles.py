"""Who may be followed from where, what a former primary lost, how many acknowledgements are needed: pure decisions."""

from dataclasses import replace

import pytest

from shmcache.errors import ConfigError
from shmcache.protocol.shm.replication import Followed, Fork, Identity
from shmcache.protocol.wire.needs import needed, parse_ack
from shmcache.replication.greeting import Refusal, Welcome, check, lost_writes, positions_to_follow

WELCOME = Welcome("p", "aa", 100, 3, "primary", False, 2, [[0, 8191, 0], [8192, 16383, 1]], {0: 500, 1: 600}, {0: 100, 1: 0}, None, "", 0)
OWN = Identity("bb", 200, "replica", 3)


def test_the_rings_decide_per_shard_what_has_to_be_copied():
    own = replace(OWN, followed={"x": Followed(100, {0: 99, 1: 300})})
    assert positions_to_follow(WELCOME, own, {}) == {1: 300}
    own = replace(OWN, followed={"x": Followed(100, {0: 100, 1: 601})})
    assert positions_to_follow(WELCOME, own, {}) == {0: 100}, "a position behind the log's end is no position of this log"


def test_another_history_or_an_unfinished_copy_means_a_full_copy():
    assert positions_to_follow(WELCOME, replace(OWN, followed={"x": Followed(101, {0: 200, 1: 300})}), {}) == {}
    assert positions_to_follow(WELCOME, replace(OWN, syncing=True, followed={"x": Followed(100, {0: 200, 1: 300})}), {}) == {}


def test_a_former_primary_goes_on_only_if_nothing_of_it_was_lost():
    fork = Fork(200, 3, {0: 40}, {0: 450, 1: 550})
    welcome = replace(WELCOME, fork=fork)
    assert positions_to_follow(welcome, OWN, {0: 40}) == {0: 450, 1: 550}
    assert positions_to_follow(welcome, OWN, {0: 41}) == {}
    assert lost_writes(fork, OWN, {0: 41}) == {0: 40}
    assert lost_writes(fork, OWN, {0: 40}) == {}
    assert lost_writes(replace(fork, history=7), OWN, {0: 41}) is None


def test_neither_the_instance_itself_nor_an_unfinished_copy_is_followed():
    check(WELCOME, OWN)
    with pytest.raises(Refusal, match="instance's own"):
        check(WELCOME, replace(OWN, replica_id="aa"))
    with pytest.raises(Refusal, match="full sync"):
        check(replace(WELCOME, syncing=True), OWN)


@pytest.mark.parametrize(
    ("ack", "replicas", "wanted"),
    [(0, 3, 0), (2, 1, 2), ("all", 3, 3), ("quorum", 0, 0), ("quorum", 1, 1), ("quorum", 2, 1), ("quorum", 3, 2), ("quorum", 4, 2)],
)
def test_acknowledgements_that_are_needed(ack: int | str, replicas: int, wanted: int):
    """A quorum is a majority of replicas and primary together, and the primary has the write."""
    assert needed(ack, replicas) == wanted


@pytest.mark.parametrize("text", ["-1", "33", "most", "", "1.5", True, None])
def test_what_is_no_ack(text: object):
    with pytest.raises(ConfigError):
        parse_ack(text)  # type: ignore[arg-type]
