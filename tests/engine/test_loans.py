"""A shard tells its worker when memory should move."""

import os
import select

from tests.engine.regions import execute, settle

MB = 1 << 20


def test_a_shard_signals_once_when_it_no_longer_needs_its_loan(writers, request):
    owner = writers(8 * MB).owner
    signal = os.eventfd(0, os.EFD_CLOEXEC)
    request.addfinalizer(lambda: os.close(signal))
    owner.signal_shortage(signal)

    def has_signalled():
        settle(owner)
        return bool(select.select([signal], [], [], 0)[0] and os.eventfd_read(signal))

    keys = [f"key:{number}" for number in range(60)]
    execute(owner, [["SET", key, bytes(100_000)] for key in keys])
    owner.set_limit(16 * MB)
    has_signalled()
    execute(owner, [["DEL", *keys[:10]]])
    assert not has_signalled()
    execute(owner, [["DEL", *keys[10:]]])
    assert has_signalled()
    assert not has_signalled()
