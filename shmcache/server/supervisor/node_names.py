"""A cluster node's name, and the archive named after it."""

import socket

from ...config import Config
from ...config.cluster_options import check_name
from ...errors import ConfigError


def node_name(config: Config) -> str:
    """Raises ConfigError."""
    name = config.cluster.node_name or socket.gethostname()
    try:
        return check_name(name)
    except ValueError as error:
        raise ConfigError(f"node_name: the host name {name!r} cannot name a node: {error}") from None


def archive_url(config: Config) -> str:
    """The nodes of a cluster share their options, but an archive has one writer."""
    url = config.persistence.archive
    return f"{url.rstrip('/')}/{node_name(config)}" if url and config.cluster.cluster else url


def restore_url(config: Config) -> str:
    """The URL of `--archive` means this node's own archive."""
    url = config.persistence.restore
    is_own = url and url.rstrip("/") == config.persistence.archive.rstrip("/") and config.cluster.cluster
    return archive_url(config) if is_own else url
