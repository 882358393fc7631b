"""HTTP connections whose name lookups obey their timeout, and survive a DNS outage."""

import socket
import ssl

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import NewConnectionError

from ..limits import ETCD_TIMEOUT_S_MAX
from ..protocol.connections.host_addresses import Unresolved, addresses_of


class _Connection(HTTPConnection):
    def _new_conn(self) -> socket.socket:
        """urllib3 has no public hook for lookups. TLS and the Host header still get the name."""
        name = self._dns_host
        timeout_s = self.timeout if isinstance(self.timeout, int | float) else ETCD_TIMEOUT_S_MAX
        try:
            addresses = addresses_of(name, timeout_s)
        except Unresolved as error:
            raise NewConnectionError(self, str(error)) from error
        refusals = []
        try:
            for address in addresses:
                self._dns_host = address
                try:
                    return super()._new_conn()
                except urllib3.exceptions.ConnectTimeoutError as error:
                    refusals.append(error)
        finally:
            self._dns_host = name
        raise refusals[0]


class _SecureConnection(_Connection, HTTPSConnection):
    pass


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _Connection


class _SecurePool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _SecureConnection


def open_pool(context: ssl.SSLContext | None) -> urllib3.PoolManager:
    pool = urllib3.PoolManager(retries=False, ssl_context=context)
    pool.pool_classes_by_scheme = {"http": _Pool, "https": _SecurePool}
    return pool
