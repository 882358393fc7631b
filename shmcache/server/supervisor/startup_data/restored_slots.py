"""Whose data `--restore` is about to fetch, and the newest slot owners in the cluster's archives."""

import contextlib
from dataclasses import replace
from pathlib import Path
from typing import Any

from ....config import Config
from ....errors import ArchiveError, DamagedFile
from ....limits import ARCHIVE_RETRIES
from ...common.slots_file import Provenance
from ..node_names import archive_url, node_name, restore_url
from ..regions import list_objects


def restored_provenance(config: Config, log: Any) -> Provenance | None:
    """None if this start fetches nothing, or the archive has no slots.

    Raises ArchiveError, ConfigError, DamagedFile, OSError.
    """
    url, options = restore_url(config), config.persistence
    if not url or not options.data_dir or _has_warm_data(config):
        return None
    # Most starts need neither these nor the library behind them.
    from ....persistence.archive import Archive
    from ....persistence.archived_slots import read_slots, read_slots_of_nodes
    from ....persistence.fetching import is_empty, unfinished

    if not is_empty(Path(options.data_dir)) and not unfinished(Path(options.data_dir)):
        return None
    if has_no_backup_yet(config):
        return None
    url = backup_url(config)
    if (data := read_slots(Archive(url, retries=ARCHIVE_RETRIES), options.until)) is None:
        return None
    try:
        own = Provenance.parse(data)
    except ValueError as error:
        raise DamagedFile(
            f"{url}/slots", 0, f"the newest object is no list of slot owners: {error}"
        ) from None
    if url == options.restore:
        return own
    # The nodes share a prefix. With the newest owners, this node never serves a slot that it has lost.
    try:
        others = read_slots_of_nodes(Archive(options.restore, retries=ARCHIVE_RETRIES), options.until)
    except ArchiveError as error:
        log.warning("cannot read the slot owners in the other nodes' archives", reason=str(error))
        return own
    for data in others:
        with contextlib.suppress(ValueError):
            other = Provenance.parse(data)
            if (
                other.is_in(own.cluster, own.cluster_id, other.set)
                and other.owners.version > own.owners.version
            ):
                own = replace(own, owners=other.owners)
    return own


def backup_url(config: Config) -> str:
    """As `restore_url`, or `URL/NODE` if only that is an archive. Raises ArchiveError, ConfigError."""
    from ....persistence.archive import Archive
    from ....persistence.archive_layout import last_begun, numbers_in

    url = restore_url(config)
    if not config.cluster.cluster or url != config.persistence.restore:
        return url
    root, node = Archive(url, retries=ARCHIVE_RETRIES), node_name(config)
    is_shared = root.list(node) and not any(numbers_in(root.list())) and not last_begun(root)
    return f"{root.url}/{node}" if is_shared else url


def has_no_backup_yet(config: Config) -> bool:
    """Whether `--restore` names this instance's own archive, and that can be read and has no data.

    Any other empty archive is probably a wrong URL. Raises ArchiveError, ConfigError.
    """
    from ....persistence.archive import Archive
    from ....persistence.archive_layout import history_at, numbers_in

    url, options = restore_url(config), config.persistence
    if url != archive_url(config) or options.until:
        return False
    # A missing directory may be a disk that is not mounted. Only a node's subdirectory is made.
    Archive(options.archive, retries=ARCHIVE_RETRIES)
    archive = Archive(url, retries=ARCHIVE_RETRIES, create=True)
    finished, _, segments = numbers_in(archive.list())
    return not (finished or segments or history_at(archive))


def _has_warm_data(config: Config) -> bool:
    objects = () if config.instance.cold else list_objects(config.instance.name)
    return any(one.name.endswith(".data") for one in objects)
