"""An object store, as the few calls that the archive needs: s3://, gs://, az://, file:// through `obstore`.

Names in an archive are those in the data folder:

    snapshots/0000000007/shard-0000.snap
    snapshots/0000000007/manifest.json      uploaded last: without it there is no snapshot
    log/0000000012.aof                      ended segments only
    slots/1700000000000                     of a cluster node: the file `slots` since that time (`archived_slots.py`)

    *.claim                                 somebody is sending it (`archiving.py`)

Credentials, region and endpoint come from the variables that the store's other tools read (AWS_*, GOOGLE_*, AZURE_*). What is put is there to stay when
the call returns: object stores promise that, a folder is synced.
"""

import contextlib
import datetime
import os
import re
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, NotSupportedError
from obstore.store import LocalStore, from_url

from ..errors import ArchiveError, ConfigError
from ..limits import ARCHIVE_PART_BYTES, ARCHIVE_PARTS_AT_ONCE, ARCHIVE_PARTS_MAX, ARCHIVE_TIMEOUT_S
from .credentials import check_credentials, uses_http

if TYPE_CHECKING:
    from obstore.store import ClientConfig

_TEXT_MAX: Final = 300
_REQUEST_DETAILS: Final = re.compile(r"(\?\S*)? in [\d.]+\w+(, after \d+ retries.*? )?(?= - )")
_CODES: Final = {
    "NoSuchBucket": "there is no such bucket",
    "AccessDenied": "access denied",
    "InvalidAccessKeyId": "the object store does not recognize the access key",
    "SignatureDoesNotMatch": "the secret key is wrong",
}


class NoSuchObject(ArchiveError):
    """The archive has no object of that name."""


class Archive:
    """One archive. Threads may share it. Errors are ArchiveError, and OSError of local files."""

    def __init__(self, url: str, *, retries: int, create: bool = False) -> None:
        """Nothing is connected to yet. `create`: make the folder of a file:// URL. Raises ConfigError, ArchiveError."""
        self.url = url.rstrip("/")
        self._folder = Path(url.removeprefix("file://")) if url.startswith("file://") else None
        check_credentials(self.url)
        try:
            if self._folder is not None:
                if create:
                    with contextlib.suppress(OSError):
                        self._folder.mkdir(0o700, parents=True)
                self._store: obstore.store.ObjectStore = LocalStore(self._folder)
                if create:
                    # It may be new, and so may the folders above it.
                    _sync(self._folder, *self._folder.parents)
            else:
                options: ClientConfig = {"timeout": datetime.timedelta(seconds=ARCHIVE_TIMEOUT_S)}
                if uses_http(self.url):
                    options["allow_http"] = True
                self._store = from_url(
                    self.url,
                    client_options=options,
                    retry_config={"max_retries": retries, "retry_timeout": datetime.timedelta(seconds=ARCHIVE_TIMEOUT_S)},
                )
        except BaseError as error:
            if self._folder is not None:
                raise ArchiveError(f"{self.url}: there is no such directory") from None
            raise ConfigError(f"archive: {self.url}: {_text(error)}") from None

    @contextlib.contextmanager
    def _saying(self, name: str) -> Iterator[None]:
        where = f"{self.url}/{name}" if name else self.url
        try:
            yield
        except FileNotFoundError as error:
            found = _text(error)
            if found == _CODES["NoSuchBucket"]:
                raise ArchiveError(f"{self.url}: {found}") from None
            raise NoSuchObject(f"{where}: there is no such object") from None
        except (BaseError, PermissionError) as error:
            found = _text(error)
            raise ArchiveError(f"{self.url if found == _CODES['NoSuchBucket'] else where}: {found}") from None

    def list(self, folder: str = "") -> dict[str, int]:
        """Names under a folder, and their sizes."""
        with self._saying(folder):
            found: dict[str, int] = {}
            for page in obstore.list(self._store, prefix=folder or None):
                found |= {item["path"]: item["size"] for item in page}
            return found

    def read(self, name: str, start: int = 0, size: int | None = None) -> bytes:
        """An object, or a part of it that it has."""
        with self._saying(name):
            if size is None:
                return bytes(obstore.get(self._store, name).bytes())
            return bytes(obstore.get_range(self._store, name, start=start, length=size))

    def size(self, name: str) -> int:
        with self._saying(name):
            return int(obstore.head(self._store, name)["size"])

    def age_s(self, name: str) -> float:
        """Seconds since it was put."""
        with self._saying(name):
            put_at: datetime.datetime = obstore.head(self._store, name)["last_modified"]
            return (datetime.datetime.now(datetime.UTC) - put_at).total_seconds()

    def put(self, name: str, data: bytes) -> None:
        with self._putting(name):
            obstore.put(self._store, name, data)

    def create(self, name: str, data: bytes) -> bool:
        """Put it if there is none of that name; False if there is."""
        with self._putting(name):
            try:
                obstore.put(self._store, name, data, mode="create")
            except AlreadyExistsError:
                return False
            except (BaseError, PermissionError, NotImplementedError) as error:
                if not isinstance(error, (NotSupportedError, PermissionError, NotImplementedError)) and "NotImplemented" not in str(error):
                    raise
                # A store that knows no such condition (a folder: no links): as near as it comes.
                if name in self.list(name.rpartition("/")[0]):
                    return False
                obstore.put(self._store, name, data)
        return True

    def put_file(self, name: str, path: Path) -> None:
        """In parts, several at a time; it is there when all are. Raises also FileNotFoundError if the local file is gone."""
        with path.open("rb") as file, self._putting(name):
            size = part_bytes(os.fstat(file.fileno()).st_size)
            at_once = max(1, ARCHIVE_PARTS_AT_ONCE * ARCHIVE_PART_BYTES // size)
            obstore.put(self._store, name, file, chunk_size=size, max_concurrency=at_once)

    @contextlib.contextmanager
    def _putting(self, name: str) -> Iterator[None]:
        """In a directory, the object becomes as private as the data directory, and durable."""
        paths = [self._folder / part for part in (Path(name), *Path(name).parents)] if self._folder else []
        with self._saying(name):
            # obstore would create them for all users to read. A disk without modes refuses chmod.
            for directory in reversed(paths[1:-1]):
                with contextlib.suppress(OSError):
                    directory.mkdir(0o700, exist_ok=True)
                    directory.chmod(0o700)
            yield
        if paths:
            with contextlib.suppress(OSError):
                paths[0].chmod(0o600)
            _sync(*paths)

    def crc32(self, name: str) -> int:
        """Of the object as it is read back."""
        crc, size = 0, self.size(name)
        # In parts: the time of a request has a limit.
        for at in range(0, size, ARCHIVE_PART_BYTES):
            crc = zlib.crc32(self.read(name, at, min(ARCHIVE_PART_BYTES, size - at)), crc)
        return crc

    def delete(self, name: str) -> None:
        """Nothing happens if it is not there."""
        try:
            with self._saying(name):
                obstore.delete(self._store, name)
        except NoSuchObject:
            pass


def _sync(*paths: Path) -> None:
    """Files and folders; a folder that this user may not read is not one that he makes anything in."""
    for path in paths:
        with contextlib.suppress(PermissionError):
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)


def part_bytes(size: int) -> int:
    """Of a file of that size: as many megabytes as it takes for no more parts than a store takes."""
    least = -(-size // ARCHIVE_PARTS_MAX)
    return max(ARCHIVE_PART_BYTES, -(-least // (1 << 20)) << 20)


def _text(error: BaseException) -> str:
    """One line of an error that may be a page."""
    text = str(error)
    code = re.search(r"<Code>(\w+)</Code>", text)
    if code and code[1] in _CODES:
        return _CODES[code[1]]
    first, *details = text.splitlines() or [type(error).__name__]
    line = _REQUEST_DETAILS.sub("", first)
    if "HTTP error" in line and details:
        # Only the innermost part of obstore's debug output has the cause, such as a refused connection.
        innermost = max(reversed(details), key=lambda one: len(one) - len(one.lstrip()))
        line += ": " + re.sub(r"^\w+: ", "", innermost.strip()).strip('",')
    return line if len(line) <= _TEXT_MAX else f"{line[: _TEXT_MAX // 3]} ... {line[_TEXT_MAX // 3 - _TEXT_MAX :]}"
