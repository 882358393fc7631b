"""How a node reaches etcd."""

from dataclasses import dataclass

from ..protocol.wire.membership import Record


@dataclass(frozen=True, kw_only=True)
class EtcdSettings(Record):
    """The options `etcd` and `etcd_*`, with absolute paths."""

    urls: tuple[str, ...] = ()
    ca: str = ""
    cert: str = ""
    key: str = ""
    user: str = ""
    password_file: str = ""
