"""Constants of released formats and public limits have the same value in Python and in Rust."""

import re
from pathlib import Path

import pytest

from shmcache import limits
from shmcache.persistence import recovery
from shmcache.protocol.wire import channels, frames, streams

ENGINE = Path(__file__).resolve().parents[1] / "shmcache/engine"
FLAGS = "TRANSACTION READ_ONLY CONTROL ERROR OPTIONS HOST_CLOCK FORWARDED SCRIPTS"
PAIRS = [
    (frames, "protocol/src/lines/header.rs", f"VERSION SLOT_MAX {FLAGS}"),
    (streams, "protocol/src/hub_wire.rs", "SUBSCRIBE UNSUBSCRIBE REQUEST FRAME PREFIX_BYTES"),
    (
        channels,
        "protocol/src/hub_wire.rs",
        "CHANNEL PATTERN SHARD PROBE VERSION REFUSED FOREIGN HEADER_BYTES",
    ),
    (recovery, "shm/src/log/record.rs", "_FLAGS_AT=FLAGS_AT _MORE=FLAG_MORE"),
    (limits, "protocol/src/hub_wire.rs", "CHANNEL_NAME_BYTES_MAX=NAME_BYTES_MAX"),
    (limits, "protocol/src/hub_wire.rs", "CHANNEL_MESSAGE_BYTES_MAX=PAYLOAD_BYTES_MAX"),
    (limits, "net/src/port/pubsub.rs", "CHANNEL_SUBSCRIPTIONS_MAX=SUBSCRIPTIONS_MAX"),
    (limits, "shm/src/layout/line.rs", "HEADER_BYTES=FRAME_HEADER_BYTES"),
    (limits, "shm/src/layout/mod.rs", "PAGE_BYTES"),
    (limits, "worker/src/commands/leases.rs", "LEASE_MS_MAX=MAX_LEASE_MS"),
    (limits, "worker/src/owner/collections/large.rs", "COMPACT_ENTRIES_MAX"),
]
"""A module, a Rust file, and their constants: one name, or `python=rust`."""


def number(value):
    return ord(value) if isinstance(value, bytes) else value


@pytest.mark.parametrize(("module", "path", "names"), PAIRS, ids=[names.split()[0] for *_, names in PAIRS])
def test_python_and_rust_agree(module, path, names):
    source = dict(re.findall(r"^(?:pub )?const (\w+): \w+ = (.*);", (ENGINE / path).read_text(), re.M))
    for pair in names.split():
        python, _, rust = pair.partition("=")
        assert number(getattr(module, python)) == number(eval(source[rust or python], {})), pair
