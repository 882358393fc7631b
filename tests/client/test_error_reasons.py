"""An error's field `reason` decides, whatever its message says."""

import msgpack
import pytest

from shmcache.errors import IN_MEMORY, NO_FUNCTION, REPLICA
from shmcache.protocol.wire import codec


@pytest.mark.parametrize(
    ("code", "message", "reason"),
    [
        ("NOTDURABLE", "the disk is full; executed in memory only", IN_MEMORY),
        ("READONLY", "this instance is a replica: write to its primary", REPLICA),
        ("ERR", "Function not found", NO_FUNCTION),
    ],
)
def test_only_the_field_gives_the_reason(code, message, reason):
    def reasons(*error):
        payload = codec.encode_error(code, *error)
        (result,) = codec.decode_results(msgpack.packb([msgpack.unpackb(payload)]))
        return {codec.decode_error(payload).reason, result.reason}

    assert reasons("other words", {"reason": reason}) == {reason}
    assert reasons(message, {"reason": "another"}) == {"another"}
    assert reasons(message) == {""}
