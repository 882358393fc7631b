"""The metrics process: figures of an instance in Prometheus' format and as a web page, over HTTP.

A process of its own, beside those that it reports on: none of them waits for a scrape or shares an interpreter with it, whichever of them is
killed the others' figures go on being served (and `shmcache_up` says who is missing), and if it is killed itself the supervisor starts it again and
nobody else notices. In the supervisor it would survive as much, but there a fault of HTTP would end the instance.
"""

import selectors
from pathlib import Path
from typing import Any

from prometheus_client.exposition import choose_encoder

from ...errors import ShmcacheError
from ...limits import METRICS_CONNECTIONS_MAX
from ...protocol.connections.curve import is_loopback
from ..common import exit_codes
from ..common.gather import Gatherer
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import MetricsSettings
from ..common.versions import OWN_VERSION
from .exposition import Exposition
from .families import collect
from .listener import Handler, Listener
from .page.address import HOST
from .page.server import PageServer

_POLL_S = 0.2


class MetricsServer(Listener):
    """GET /metrics."""

    def __init__(self, host: str, port: int, gatherer: Gatherer, log: Any) -> None:
        """Listens. Raises OSError."""
        self.gatherer, self.exposition = gatherer, Exposition()
        super().__init__(host, port, _Handler, METRICS_CONNECTIONS_MAX, log)


class _Handler(Handler):
    server: MetricsServer

    def do_GET(self) -> None:
        if self.path.partition("?")[0] not in ("/metrics", "/"):
            return self.refuse(404, "the metrics are at /metrics")
        encode, content_type = choose_encoder(self.headers.get("Accept", ""))
        server = self.server
        self.answer_with(content_type, lambda: server.exposition.text(collect(server.gatherer.figures(), OWN_VERSION), encode, content_type))


@process_main("metrics", MetricsSettings)
def main(settings: MetricsSettings, stop: StopFlag, log: Any) -> int:
    """Serve until SIGTERM; returns the exit code."""
    # By the setting that holds the port.
    servers: dict[str, Listener] = {}
    failure = "metrics: cannot read the instance"
    try:
        gatherer = Gatherer(settings.instance, settings.folder, settings.gateways)
        if settings.listen:
            failure = f"metrics: cannot listen at {settings.host}:{settings.port}"
            servers["port"] = MetricsServer(settings.host, settings.port, gatherer, log)
        if settings.page_port is not None:
            failure = f"page: cannot listen at {HOST}:{settings.page_port}"
            servers["page_port"] = PageServer(settings.instance, Path(settings.folder), settings.page_port, gatherer, log)
    except (OSError, ShmcacheError) as error:
        reason = error.strerror if isinstance(error, OSError) and not error.filename else str(error)
        return start_failed(settings, f"{failure}: {reason}")
    if settings.listen and not is_loopback(f"tcp://{settings.listen}"):
        log.warning("metrics are unauthenticated and unencrypted: any client that reaches this address can read them", listen=settings.listen)
    report(settings, ready=True, **{"port": 0} | {name: server.server_port for name, server in servers.items()})
    selector = selectors.PollSelector()
    for server in servers.values():
        selector.register(server, selectors.EVENT_READ, server)
    while not stop.set:
        for ready, _ in selector.select(_POLL_S):
            ready.data.handle_request()
        for server in servers.values():
            server.service_actions()
    for server in servers.values():
        server.close()
    gatherer.close()
    return exit_codes.STOPPED
