"""LEASE with KEEP: the token outlives its hold. LEAVE with DETAIL."""

import contextlib

import pytest

from tests.engine.writers import Writers
from tests.leases.test_engine import HARMLESS, SWEEPS, WRITES


@pytest.fixture(params=[0, 1], ids=["alone", "active-active"])
def one(request):
    with contextlib.closing(Writers()) as writers:
        yield writers(node=request.param)


def released(one, holder="me"):
    word, token = one.command("LEASE", "k", holder, 1000, "SEEN", one.command("KEYSTAMP", "k"), "KEEP")
    assert word == "LOAD"
    one.owner.advance_leases(1001)
    assert one.owner.leases == 0
    return token


def test_writes_void_a_released_token(one):
    for command in f"{WRITES};{SWEEPS};{HARMLESS}".split(";"):
        one.command("MSET", "k", 1, "o", 1)
        token = released(one)
        one.command(*command.split())
        is_stored = one.command("FILL", "k", token, "v") is not None
        # Among several writers a new expiry time voids a token, too.
        assert is_stored == (command in HARMLESS.split(";")) or "EX" in command, command
        one.command("DEL", "k")


def test_a_fill_voids_earlier_tokens_only(one):
    first, second, third = (released(one, holder) for holder in "abc")
    assert one.command("FILL", "k", second, "second")
    assert one.command("FILL", "k", first, "first") is None
    assert one.command("FILL", "k", third, "third")
    assert one.command("GET", "k") == b"third"


def test_a_released_token_takes_the_hold_again_if_it_is_free(one):
    token = released(one)
    for options in (["KEEP"], ["RENEW", token]):
        assert one.command("LEASE", "k", "me", 1000, *options) == ["LOAD", token]
        assert one.command("LEASE", "k", "other", 1000) == ["BUSY"]
        one.owner.advance_leases(1001)
    _, other = one.command("LEASE", "k", "other", 600_000)
    assert one.command("LEASE", "k", "me", 1000, "RENEW", token) == ["LOAD", token]
    assert one.command("LEAVE", "k", token, "ERROR", "late", 60_000) == 1
    assert one.command("LEASE", "k", "third", 1000) == ["BUSY"]
    assert one.command("FILL", "k", other, "v")


def test_a_withdrawal_ends_a_released_token(one):
    token = released(one)
    assert one.command("LEAVE", "k", 0, "HOLDER", "me") == 1
    assert one.command("FILL", "k", token, "v") is None


def test_only_callers_that_ask_get_the_detail(one):
    _, token = one.command("LEASE", "k", "me", 600_000, "KEEP")
    one.command("LEAVE", "k", token, "ERROR", "text", 60_000, "DETAIL", "more")
    assert one.command("LEASE", "k", "other", 1000) == ["FAILED", b"text"]
    assert one.command("LEASE", "k", "other", 1000, "DETAIL") == ["FAILED", b"text", b"more"]
    one.owner.advance_leases(60_001)
    assert one.command("FILL", "k", token, "v") is None
