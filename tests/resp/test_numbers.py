"""Numbers in commands: what Redis takes is taken, and nothing else. Whatever stands there, the client is answered, and so is what it sent behind it."""

import pytest

from shmcache.protocol.numbers import cursor, integer, real
from tests.resp.test_flow import packed

LONG = b"9" * 5_000
ODD = (b"1_000", b"+1", b" 1", b"1 ", LONG, b"-" + LONG, "\u0663".encode(), "\u00b2".encode(), b"1e3", b"nan", b"-", b"--1", b"\0", b"\xff", b"18446744073709551616")
NAMES = """
CLIENT KILL ID N|CLIENT UNBLOCK N|CLIENT LIST ID N|CLIENT TRACKING ON REDIRECT N|CLIENT PAUSE N|HELLO N|SELECT N|SWAPDB N 0|SWAPDB 0 N|MOVE k N|COPY k k2 DB N
CONFIG SET maxclients N|CONFIG SET timeout N|CONFIG SET slowlog-max-len N|CONFIG SET tcp-keepalive N|CONFIG SET busy-reply-threshold N|CONFIG SET save N
SLOWLOG GET N|ACL LOG N|ACL GENPASS N|WAIT N 1|WAIT 0 N|SCAN 0 COUNT N|XREAD BLOCK N STREAMS x 0|XREAD COUNT N STREAMS x 0|CLUSTER COUNTKEYSINSLOT N
BLMPOP 1 N l LEFT|BLMPOP 1 1 l LEFT COUNT N|BZMPOP 1 N z MIN|LMPOP N l LEFT|ZUNION N z|SINTERCARD N s|SINTERCARD 1 s LIMIT N|GETRANGE k N 1|EXPIRE k N|LRANGE l N 1
""".replace("\n", "|").strip("|").split("|")
LENIENT = ("BLPOP l N", "BRPOPLPUSH l l N", "BLMOVE l l LEFT LEFT N", "BLMPOP N 1 l LEFT", "BZPOPMIN z N", "DEBUG SLEEP N", "SCAN N", "SSCAN s N")


def test_integers_are_written_as_redis_writes_them():
    assert [integer(text) for text in (b"0", b"-1", b"9223372036854775807", "-9223372036854775808", 12)] == [0, -1, 2**63 - 1, -(2**63), 12]
    assert {integer(text) for text in (*ODD, b"", b"01", b"-0", b"9223372036854775808", b"1.5")} == {None}


def test_numbers_with_a_fraction():
    assert [real(text) for text in (b"0", b"-1.5", b"+1", b"1e3", ".5", 2)] == [0, -1.5, 1, 1000, 0.5, 2]
    assert {real(text) for text in (b"1_0", b" 1", b"1\n", b"nan", b"", "\u0663", b"9" * 10_000)} == {None}


def test_cursors_are_taken_as_by_strtoul():
    assert [cursor(text) for text in (b"0", b"", b"+5", b"007", b"-1", b"18446744073709551615", 3)] == [0, 0, 5, 7, 2**64 - 1, 2**64 - 1, 3]
    assert {cursor(text) for text in (b"1_000", b" 1", b"1 ", LONG, b"18446744073709551616", b"x")} == {None}


@pytest.mark.parametrize("command", [*NAMES, *LENIENT])
def test_an_odd_number_gets_an_error_and_nothing_else_happens(wire, command):
    wire = wire()
    for number in ODD:
        if command in LENIENT and number in (b"+1", b"1e3", LONG, b"-" + LONG, b"18446744073709551616"):
            continue
        words = [number if word == b"N" else word for word in command.encode().split()]
        wire.send(packed(*words) + packed(b"ECHO", b"behind it"))
        found = b""
        while not found.endswith(b"$9\r\nbehind it\r\n"):
            more = wire.socket.recv(1 << 16)
            assert more, number
            found += more
        assert found.startswith(b"-") and b"internal" not in found, (number, found)
