"""What the hub decides, without sockets: limits, numbering, replay, loops, globs."""

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shmcache._engine import HubCore, glob_matches
from shmcache.protocol.wire.channels import (
    CHANNEL,
    PATTERN,
    Message,
    probe_topic,
    seen_from,
    topic_of,
    unpack_messages,
)
from shmcache.server.hub.process import LIMITS


def hub(**limits: int) -> HubCore:
    usual = {"message_bytes": 1_000, "queue_frames": 10, "replay_messages": 0, "replay_seconds": 0, "replay_bytes": 0}
    return HubCore(7, LIMITS | usual | limits)


def sent(core: HubCore) -> list[Message]:
    return [message for what, frame in core.flush() if what == "frame" for message in unpack_messages(frame)]


def seq_of(core: HubCore, name: bytes) -> int:
    core.flush()
    core.subscribe(probe_topic(bytes(8), topic_of(CHANNEL, name)))
    return sent(core)[0].seq


def simple_match(pattern: bytes, name: bytes) -> bool:
    """Redis' globs of `*`, `?` and letters, by the definition."""
    if not pattern:
        return not name
    if pattern[:1] == b"*":
        return any(simple_match(pattern[1:], name[at:]) for at in range(len(name) + 1))
    return bool(name) and pattern[:1] in (b"?", name[:1]) and simple_match(pattern[1:], name[1:])


@given(st.text("ab*?", max_size=7), st.text("ab", max_size=8))
def test_globs_match_as_defined(pattern: str, name: str) -> None:
    matched = glob_matches(pattern.encode(), name.encode())
    assert matched == simple_match(pattern.encode(), name.encode())


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [(b"h[^e]llo", b"hallo", True), (b"h[^e]llo", b"hello", False), (b"h[a-b]llo", b"hbllo", True),
     (b"a\\*", b"a*", True), (b"a\\*", b"ab", False), (b"[ab", b"a", True), (b"[]x", b"x", False), (b"*\n", b"\n", True)],
)  # fmt: skip
def test_globs_of_redis(pattern: bytes, name: bytes, matches: bool) -> None:
    """Classes, escapes, and what is malformed."""
    assert glob_matches(pattern, name) == matches
    core = hub()
    core.subscribe(topic_of(PATTERN, pattern))
    assert core.publish(False, name, b"") == matches


@given(st.lists(st.text("ab*?[]\\", min_size=1, max_size=3)), st.text("ab*", min_size=1, max_size=3), st.sampled_from([0, 127]))
def test_the_index_finds_the_matching_patterns_in_order(patterns: list[str], name: str, padding: int) -> None:
    """A repeated pattern is unsubscribed. The padding reaches the longest indexed prefix."""
    core, channel, active = hub(), b"x" * padding + name.encode(), []
    for pattern in patterns:
        topic = topic_of(PATTERN, b"x" * padding + pattern.encode())
        (core.unsubscribe if topic in active else core.subscribe)(topic)
        (active.remove if topic in active else active.append)(topic)
        core.publish(False, channel, b"")
        assert [m.topic for m in sent(core)] == [one for one in active if glob_matches(one[1:-1], channel)]


def test_nothing_is_sent_while_nobody_listens() -> None:
    """But it is numbered."""
    core = hub()
    assert core.publish(False, b"a", b"1") == 0
    assert not core.flush()
    core.subscribe(b"ca\0")
    assert core.publish(False, b"a", b"2") == 1
    assert [m.seq for m in sent(core)] == [2]


def test_copies_and_long_ways_are_cut() -> None:
    """A message is taken once, never if it began here, not after too many hubs."""
    core = hub()
    origins = [(9, 1, 1, 0), (9, 1, 2, 0), (7, 5, 1, 0), (9, 2, 9, 0), (9, 3, 256, 0)]
    assert [core.take(CHANNEL, b"a", b"x", origin) for origin in origins] == [True, False, False, False, False]
    assert core.stats()["cut"] == 4


def test_forgotten_channels_never_go_back() -> None:
    """The table of numbers is bounded; a channel that comes back goes on with a higher number."""
    core = hub(tracked_channels=3)
    core.subscribe(topic_of(CHANNEL, b"kept"))
    for name in [b"kept", b"busy"] * 5 + [b"other%d" % n for n in range(10)]:
        core.publish(False, name, b"")
    tracked = [topic for topic, *_ in core.busiest(100)]
    assert len(tracked) == 4
    assert b"cbusy\0" not in tracked
    assert seq_of(core, b"kept") == 5
    core.publish(False, b"busy", b"")
    assert seq_of(core, b"busy") > 5


def test_limits_of_the_table() -> None:
    """Patterns and topics over the limit are refused; those there are counted on."""
    core = hub(patterns=1, topics=3)
    for topic in (b"pa*\0", b"pb*\0", b"pa*\0", b"cx\0", b"prefix", b"cy\0"):
        core.subscribe(topic)
    assert core.topics() == [b"pa*\0", b"cx\0", b"prefix"]
    assert core.flush() == [("refused", 1), ("refused", 2)]
    for left in (2, 1, 0, 0):
        assert core.publish(False, b"abc", b"") == left
        core.unsubscribe(b"pa*\0")
    assert core.patterns == 0


def test_replay_buffer_is_bounded_and_in_order() -> None:
    """By messages of a channel, by bytes over all, by age; what is asked for comes oldest first."""
    core, now_ms = hub(replay_messages=3, replay_seconds=1_000, replay_bytes=1_000), int(time.time() * 1000)

    def replayed(upto: int = 5, messages: int = 0, age_s: int = 0, after: int = 0, size: int = 1_000) -> list[int]:
        frames = core.replayed(b"ca\0", upto, messages, age_s * 1000, after, size)
        return [unpack_messages(frame)[0].seq for frame in frames]

    core.take(CHANNEL, b"old", b"", (9, 0, 1, now_ms - 2_000_000))
    for number in range(1, 6):
        core.take(CHANNEL, b"a", b"", (9, number, 1, now_ms - (5 - number) * 200_000))
    assert core.stats()["replay_messages"] == 3
    assert replayed() == [3, 4, 5]
    assert replayed(upto=4, messages=1) == [4]
    assert replayed(after=3, size=10) == [4]
    assert replayed(age_s=199) == [5]
    for number in range(20):
        core.publish(False, b"%d" % number, b"")
    assert 900 < core.stats()["replay_bytes"] <= 1_000
    assert replayed() == []


def test_wildcard_hosts_are_the_routers() -> None:
    """A hub that listens on all addresses is reached at the one that the client used."""
    assert seen_from("tcp://0.0.0.0:7", "tcp://cache.example:1") == "tcp://cache.example:7"
    assert seen_from("tcp://10.0.0.1:7", "tcp://cache.example:1") == "tcp://10.0.0.1:7"
    assert seen_from("tcp://[::]:7", "tcp://[::1]:1") == "tcp://[::1]:7"
