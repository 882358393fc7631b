"""TLS of the RESP port: the context for its connections, and new certificates without a restart."""

import _ssl
import os
import ssl
from typing import Any, Final

from ..._engine import EngineError, TlsContext
from ...errors import ConfigError
from ...protocol.connections.secret_files import check_pem, check_private, pem_fault
from ..common.settings import TlsSettings

_FILES: Final = ("cert", "key")
_LIBRARIES: Final = [getattr(_ssl, "__file__", "libssl.so"), "libssl.so.3", "libssl.so.1.1"]
"""The `ssl` module leads to the OpenSSL that it uses, unless Python is linked statically."""


def make_context(settings: TlsSettings) -> TlsContext:
    """TLS 1.2 or later. With a CA, clients show a certificate that it signed: all of them, or those that want to. Raises ConfigError."""
    check_pem(settings.cert, settings.key, settings.ca)
    # The `ssl` module tries the files first, because it says what is wrong with them.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load(context, settings)
    if settings.ca:
        try:
            context.load_verify_locations(settings.ca)
        except (OSError, ssl.SSLError) as error:
            raise ConfigError(f"resp_tls_ca: {settings.ca}: {pem_fault(error)}") from None
    try:
        return TlsContext(_LIBRARIES, os.fsencode(settings.cert), os.fsencode(settings.key), os.fsencode(settings.ca), settings.clients == "required")
    except EngineError as error:
        raise ConfigError(f"resp_tls: {error}") from None


def _load(context: ssl.SSLContext, settings: TlsSettings) -> None:
    check_private("resp_tls_key:", settings.key)

    def no_passphrase() -> str:
        raise ConfigError(f"resp_tls_key: {settings.key} is encrypted: only keys without a passphrase are supported")

    try:
        context.load_cert_chain(settings.cert, settings.key, no_passphrase)
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(f"resp_tls_cert: {settings.cert} with {settings.key}: {pem_fault(error)}") from None


class Certificates:
    """The context in force. Certificate and key are read again when their files change; connections that exist stay."""

    def __init__(self, settings: TlsSettings, log: Any) -> None:
        """Raises ConfigError."""
        self._settings, self._log = settings, log
        self.context = make_context(settings)
        self._seen = self._times()

    def _times(self) -> tuple[int, ...]:
        found = []
        for name in _FILES:
            try:
                status = os.stat(getattr(self._settings, name))
                found += [status.st_mtime_ns, status.st_ino]
            except OSError:
                found += [0, 0]
        return tuple(found)

    def review(self, *, always: bool = False) -> None:
        """Take new files, if there are any that belong together; else the old ones go on."""
        times = self._times()
        if times == self._seen and not always:
            return
        self._seen = times
        try:
            self.context = make_context(self._settings)
        except ConfigError as error:
            self._log.error("cannot load the new certificates; the previous ones stay in use", reason=str(error))
        else:
            self._log.info("new certificates are in use")
