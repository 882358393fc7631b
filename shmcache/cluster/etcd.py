"""A small client of etcd's JSON gateway (etcd 3.4 or later): linearizable reads and compare-and-swap."""

import base64
import contextlib
import json
import os
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import urllib3

from ..errors import ConfigError, LimitExceeded, ShmcacheError, Unavailable
from ..limits import ETCD_LOGIN_S, ETCD_REPLY_BYTES_MAX, ETCD_SWAP_KEYS_MAX
from ..protocol.connections.password_files import password_in, password_warning
from ..protocol.connections.secret_files import check_pem, check_private, pem_fault
from ..protocol.files import decode_text
from .etcd_pool import open_pool
from .settings import EtcdSettings

_OLDEST: Final = (3, 4)
# gRPC status codes.
_INVALID_ARGUMENT, _PERMISSION_DENIED, _FAILED_PRECONDITION, _UNAUTHENTICATED = 3, 7, 9, 16
_RESOURCE_EXHAUSTED, _UNAVAILABLE = 8, 14
_UNEXECUTED: Final = frozenset({_INVALID_ARGUMENT, _PERMISSION_DENIED, _UNAUTHENTICATED})
"""etcd gives these before it executes a transaction."""
_NO_GATEWAY: Final = -1
NO_SPACE: Final = (
    "etcd refuses writes, because its database is full (alarm NOSPACE): "
    "run `etcdctl compact`, `etcdctl defrag` and `etcdctl alarm disarm`"
)


class Misconfigured(Unavailable):
    """Every member answers, but its JSON gateway does not work. Waiting is unlikely to help."""


class Entry(NamedTuple):
    value: str
    revision: int
    """Of the key's latest write."""


@dataclass(frozen=True, slots=True)
class Listing:
    succeeded: bool
    entries: dict[str, Entry]
    """By the rest of the key after the prefix."""
    count: int
    """Of all keys under the prefix, also those that were not read."""
    revision: int = 0
    """Of all of etcd."""

    @property
    def values(self) -> dict[str, str]:
        return {name: entry.value for name, entry in self.entries.items()}


class _Refused(Exception):
    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code

    @property
    def is_no_space(self) -> bool:
        """The code alone also stands for too many requests."""
        return self.code == _RESOURCE_EXHAUSTED and "database space exceeded" in str(self)


@dataclass(slots=True)
class _Attempts:
    """What the failed attempts of one request say about its effect."""

    may_arrive: bool = False
    """One got no definite answer, so etcd may have executed it, or may do so later."""
    is_no_space: bool = False
    """etcd executes the write that exceeds its quota, and gives it the same error as refused ones."""
    refusal: str = ""


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _decoded(text: str) -> str:
    return base64.b64decode(text).decode(errors="replace")


class Etcd:
    """The keys under one prefix. For one thread.

    Its methods raise Unavailable if no address answers, and ConfigError if etcd refuses this client.
    """

    def __init__(self, settings: EtcdSettings, prefix: str) -> None:
        """Reads the certificates and the password. Raises ConfigError."""
        self._urls, self._prefix, self._user = list(settings.urls), prefix, settings.user
        self._settings, self._passwords, self._token = settings, _passwords(settings.password_file), ""
        self._tls_version = _tls_version(settings)
        self._pool = _pool(settings)
        self._attempts = _Attempts()
        self.refusal = ""
        """Why etcd refused the latest write or probe that it answered; empty if it accepted that."""
        self.void_writes = 0
        """Counts the failed swaps that have had no effect, and never will."""

    def close(self) -> None:
        self._pool.clear()

    def read(self, timeout_s: float) -> dict[str, str]:
        """`timeout_s` is for each address."""
        return self.swap({}, {}, timeout_s).values

    def peek(self, names: Sequence[str], timeout_s: float) -> Listing:
        """Read only these keys, which takes the same time however many there are. The count is not valid."""
        reads = [{"request_range": {"key": self._key(name)}} for name in names]
        reply = self._call("/v3/kv/txn", {"success": reads}, timeout_s)
        return self._listing(True, reply, [one["response_range"] for one in reply["responses"]])

    def swap(
        self,
        old: Mapping[str, str],
        new: Mapping[str, str],
        timeout_s: float,
        *,
        since: int = 0,
        also: Sequence[str] = (),
    ) -> Listing:
        """Write `new` if the keys of `old` have exactly these values. An empty value is a missing key.

        Values are compared, not revisions: those repeat after etcd is restored from a backup.
        The same transaction then reads the keys written at revision `since` or later, and those of `also`.
        If it has no room for that, a second one does. Raises LimitExceeded if the keys do not fit into one.
        """
        if not (old or new or since):
            reply = self._call("/v3/kv/range", self._range(), timeout_s)
            return self._listing(True, reply, [reply])
        if max(len(old), len(new)) > ETCD_SWAP_KEYS_MAX:
            raise LimitExceeded(f"etcd: a transaction has at most {ETCD_SWAP_KEYS_MAX} keys")
        compare, success = [], []
        for name, value in old.items():
            test = {"target": "VALUE", "value": _encoded(value)}
            missing = {"target": "CREATE", "create_revision": "0"}
            compare.append({"key": self._key(name), "result": "EQUAL"} | (test if value else missing))
        for name, value in new.items():
            put = {"request_put": {"key": self._key(name), "value": _encoded(value)}}
            success.append(put if value else {"request_delete_range": {"key": self._key(name)}})
        ranges = [
            self._range() | {"min_mod_revision": str(since)},
            *({"key": self._key(one)} for one in also),
        ]
        reads = [{"request_range": one} for one in ranges]
        if len(success) + len(reads) > ETCD_SWAP_KEYS_MAX:
            succeeded = self._write({"compare": compare, "success": success}, new, timeout_s).get("succeeded")
            reply = self._call("/v3/kv/txn", {"success": reads}, timeout_s) | {"succeeded": succeeded}
        else:
            # Without comparisons, the transaction cannot fail.
            request = {"compare": compare, "success": success + reads, "failure": reads if compare else []}
            reply = (
                self._write(request, new, timeout_s) if new else self._call("/v3/kv/txn", request, timeout_s)
            )
        replies = [one["response_range"] for one in reply["responses"][-len(reads) :]]
        # The JSON omits what is false or empty.
        return self._listing(bool(reply.get("succeeded")), reply, replies)

    def probe(self, timeout_s: float) -> str:
        """Returns `refusal`. etcd checks quota and permissions also for a put whose comparison fails."""
        key = self._key("probe")
        never = {"key": key, "result": "EQUAL", "target": "CREATE", "create_revision": "-1"}
        try:
            self._write({"compare": [never], "success": [{"request_put": {"key": key}}]}, {}, timeout_s)
        except ShmcacheError:
            if not self._attempts.refusal:
                raise
        return self.refusal

    def alarms(self, timeout_s: float) -> list[str]:
        """The names of the raised ones, such as NOSPACE and CORRUPT."""
        reply = self._call("/v3/maintenance/alarm", {"action": "GET"}, timeout_s)
        return sorted({str(one.get("alarm", "NONE")) for one in reply.get("alarms", ())} - {"NONE"})

    def _write(self, request: dict[str, Any], new: Mapping[str, str], timeout_s: float) -> dict[str, Any]:
        try:
            reply = self._call("/v3/kv/txn", request, timeout_s)
        except ShmcacheError:
            attempts = self._attempts
            self.refusal = attempts.refusal or self.refusal
            if new and not attempts.may_arrive:
                self.void_writes += not attempts.is_no_space or self._lacks(new, timeout_s)
            raise
        self.refusal = ""
        return reply

    def _lacks(self, new: Mapping[str, str], timeout_s: float) -> bool:
        """Whether etcd is known not to have these values."""
        with contextlib.suppress(ShmcacheError):
            found = self.peek(list(new), timeout_s).values
            return any(found.get(name, "") != value for name, value in new.items())
        return False

    def check_version(self, timeout_s: float) -> str:
        """Returns the version."""
        version = str(self._call("/version", None, timeout_s).get("etcdserver", ""))
        numbers = tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())
        if numbers < _OLDEST:
            found = f"has version {version}" if version else "is not an etcd server"
            raise ConfigError(f"etcd: {self._urls[0]} {found}; shmcache needs etcd 3.4 or later")
        return version

    def _key(self, name: str) -> str:
        return _encoded(self._prefix + name)

    def _range(self) -> dict[str, str]:
        end = self._prefix[:-1] + chr(ord(self._prefix[-1]) + 1)
        return {"key": self._key(""), "range_end": _encoded(end)}

    def _listing(self, succeeded: bool, whole: dict[str, Any], replies: list[dict[str, Any]]) -> Listing:
        entries = {}
        for one in (one for reply in replies for one in reply.get("kvs", ())):
            name = _decoded(one["key"]).removeprefix(self._prefix)
            entries[name] = Entry(_decoded(one.get("value", "")), int(one["mod_revision"]))
        return Listing(succeeded, entries, int(replies[0].get("count", 0)), int(whole["header"]["revision"]))

    def _call(self, path: str, request: Any, timeout_s: float) -> dict[str, Any]:
        """Try each address once. The one that answers is tried first the next time."""
        self._attempts = attempts = _Attempts()
        self._reload_certificates()
        failures = []
        is_tls_fault, hints = True, 0
        for _ in range(len(self._urls)):
            url = self._urls[0]
            try:
                return self._call_logged_in(url, path, request, timeout_s)
            except _Refused as refusal:
                if refusal.is_no_space:
                    attempts.is_no_space, attempts.refusal = True, NO_SPACE
                    raise Unavailable(NO_SPACE) from None
                attempts.may_arrive |= refusal.code not in _UNEXECUTED
                self._raise_if_final(url, refusal)
                failures.append(f"{url}: {refusal}{_hint(url, refusal)}")
                is_tls_fault, hints = False, hints + bool(_hint(url, refusal))
            except (urllib3.exceptions.HTTPError, OSError) as error:
                attempts.may_arrive |= not _is_unsent(error)
                failures.append(f"{url}: {_reason(error, timeout_s)}")
                is_tls_fault &= _is_tls_refusal(error)
            self._urls.append(self._urls.pop(0))
        if is_tls_fault:
            options = "--etcd-ca, --etcd-cert, --etcd-key and the URL's scheme and host"
            raise ConfigError(f"etcd: TLS failed ({'; '.join(failures)}); check {options}")
        kind = Misconfigured if hints == len(self._urls) else Unavailable
        raise kind(f"etcd is unreachable ({'; '.join(failures)})")

    def _reload_certificates(self) -> None:
        """If their files have changed. A pair that is only half renewed is tried again at the next call."""
        if (version := _tls_version(self._settings)) != self._tls_version:
            with contextlib.suppress(ConfigError):
                pool = _pool(self._settings)
                self._pool.clear()
                self._pool, self._tls_version = pool, version

    def _call_logged_in(self, url: str, path: str, request: Any, timeout_s: float) -> dict[str, Any]:
        if self._token or not self._user or request is None:
            try:
                return self._request(url + path, request, timeout_s)
            except _Refused as refusal:
                # Tokens expire, and end when users or roles change.
                if not self._token or refusal.code not in (_UNAUTHENTICATED, _INVALID_ARGUMENT):
                    raise
        self._token = ""
        self._token = self._login(url, max(timeout_s, ETCD_LOGIN_S))
        return self._request(url + path, request, timeout_s)

    def _login(self, url: str, timeout_s: float) -> str:
        """A new token."""
        with contextlib.suppress(ConfigError):
            self._passwords = _passwords(self._settings.password_file)
        untried = list(self._passwords)
        while True:
            login = {"name": self._user, "password": untried.pop(0)}
            try:
                return str(self._request(f"{url}/v3/auth/authenticate", login, timeout_s)["token"])
            except _Refused as refusal:
                if not untried or refusal.code != _INVALID_ARGUMENT:
                    raise

    def _raise_if_final(self, url: str, refusal: _Refused) -> None:
        text = str(refusal)
        if refusal.code == _PERMISSION_DENIED:
            hint = f"user {self._user!r} needs read and write permission on the prefix {self._prefix}"
        elif "authentication failed" in text:
            hint = "check --etcd-user and --etcd-password-file"
            if warning := password_warning(self._settings.password_file):
                hint += f": {warning}"
        elif "user name is empty" in text:
            hint = "etcd requires a login: give --etcd-user and --etcd-password-file"
        elif refusal.code == _FAILED_PRECONDITION and "authentication is not enabled" in text:
            hint = "leave out --etcd-user"
        elif "CommonName" in text:
            hint = "etcd's JSON gateway needs a client certificate without a common name"
        else:
            return
        self._attempts.refusal = f"etcd: {url} refused this node ({text}); {hint}"
        raise ConfigError(self._attempts.refusal)

    def _request(self, url: str, request: Any, timeout_s: float) -> dict[str, Any]:
        response = self._pool.request(
            "GET" if request is None else "POST",
            url,
            body=None if request is None else json.dumps(request).encode(),
            headers={"Authorization": self._token} if self._token else {},
            timeout=urllib3.Timeout(total=timeout_s),
            redirect=False,
            preload_content=False,
        )
        body = response.read(ETCD_REPLY_BYTES_MAX + 1)
        if len(body) > ETCD_REPLY_BYTES_MAX:
            response.close()
            raise _Refused(0, f"the reply has more than {ETCD_REPLY_BYTES_MAX} bytes")
        response.release_conn()
        try:
            reply = dict(json.loads(body))
        except ValueError, TypeError:
            text = body[:200].decode(errors="replace").strip()
            code = _NO_GATEWAY if response.status == 404 and request is not None else 0
            raise _Refused(code, f"HTTP {response.status}, not etcd's JSON: {text!r}") from None
        if response.status != 200:
            raise _Refused(reply.get("code", 0), str(reply.get("message") or reply.get("error")))
        return reply


def _hint(url: str, refusal: _Refused) -> str:
    """For faults of one member's configuration, after which the other members are still tried."""
    if refusal.code == _NO_GATEWAY:
        return ": etcd's JSON gateway is off; add `enable-grpc-gateway: true` to its configuration file"
    is_own_connection = refusal.code == _UNAVAILABLE and not str(refusal).startswith("etcdserver:")
    if is_own_connection and url.startswith("https:"):
        return (
            ": etcd's JSON gateway cannot connect to its own server; with --client-cert-auth, "
            "etcd's server certificate needs the extended key usage clientAuth, too"
        )
    return ""


def _is_unsent(error: BaseException) -> bool:
    """Whether no connection came about. In TLS 1.3 the refusal of a certificate arrives as the reply."""
    if _is_tls_refusal(error):
        return "CERTIFICATE" in str(getattr(error.args[0], "reason", ""))
    return isinstance(error, urllib3.exceptions.ConnectTimeoutError)


def _is_tls_refusal(error: BaseException) -> bool:
    """Not a connection that merely ended during the handshake."""
    cause = error.args[0] if isinstance(error, urllib3.exceptions.SSLError) else None
    return isinstance(cause, Exception) and not isinstance(cause, ssl.SSLEOFError | ssl.SSLSyscallError)


def _reason(error: BaseException, timeout_s: float) -> str:
    cause = error.__cause__
    if isinstance(cause, OSError) and cause.strerror:
        return cause.strerror
    if isinstance(error, urllib3.exceptions.TimeoutError):
        return f"no answer within {timeout_s:g} s"
    return str(error.args[-1] if error.args else error)


def _passwords(path: str) -> list[str]:
    """The line without the comments around it, then the whole text: etcd allows line ends in a password."""
    if not path:
        return [""]
    check_private("etcd_password_file:", path)
    try:
        text = decode_text(Path(path).read_bytes(), path).rstrip("\n")
        return list(dict.fromkeys([password_in(text) or text, text]))
    except OSError as error:
        raise ConfigError(f"etcd_password_file: {path}: {error.strerror}") from None


def _pool(settings: EtcdSettings) -> urllib3.PoolManager:
    """Raises ConfigError."""
    has_tls = any(url.startswith("https:") for url in settings.urls)
    return open_pool(_tls_context(settings) if has_tls else None)


def _tls_version(settings: EtcdSettings) -> list[tuple[int, int, int]]:
    """Differs after any of the files is rewritten or replaced, also behind a symbolic link."""
    found = []
    for path in filter(None, (settings.ca, settings.cert, settings.key)):
        with contextlib.suppress(OSError):
            status = os.stat(path)
            found.append((status.st_ino, status.st_size, status.st_ctime_ns))
    return found


def _tls_context(settings: EtcdSettings) -> ssl.SSLContext:
    check_pem(settings.ca, settings.cert, settings.key)
    try:
        context = ssl.create_default_context(cafile=settings.ca or None)
    except OSError as error:
        raise ConfigError(
            f"etcd_ca: {settings.ca} is not a readable PEM certificate: {pem_fault(error)}"
        ) from None
    # Python sets it, and then refuses certificates that etcd accepts, such as
    # those without an authority key identifier. The chain and the host name are verified all the same.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if settings.cert:
        try:
            # An empty password, or OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(settings.cert, settings.key or None, password="")
        except OSError as error:
            files = f"{settings.cert} and {settings.key or 'the key in it'}"
            raise ConfigError(
                f"etcd_cert: {files} are not a PEM certificate and its key: {pem_fault(error)}"
            ) from None
    return context
