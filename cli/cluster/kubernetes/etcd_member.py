"""The init container of an etcd pod: it decides how the member starts, and writes etcd's configuration.

A member that has lost its data must not return under its former id, because it has forgotten its votes and
the entries that it acknowledged. A pod without data therefore asks the others, and never guesses:

    all others have no data either              found the cluster
    a member lists it as never started          join as a founder, or as the member that was added for it
    a member lists it as started                remove that member, add a new one
    anything else                               wait
"""

import contextlib
import json
import socket
import socketserver
import threading
import time
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Final, Literal

import urllib3

from shmcache.errors import Unavailable
from shmcache.limits import KUBERNETES_CALL_S, KUBERNETES_RETRY_S

from .pods import Notes, own_index, pod_of

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
DATA_DIRECTORY: Final = Path("/var/lib/etcd/data")
CONFIG_FILE: Final = Path("/run/etcd/config.json")
_NO_DATA: Final = HTTPStatus.NO_CONTENT
"""What a waiting pod answers at the peer port. etcd itself never does."""

State = Literal["new", "existing"]


def prepare(hosts: Sequence[str], token: str) -> None:
    """Returns when etcd may start. `hosts`: the DNS names of all members."""
    own = hosts[own_index(hosts)]
    # With a write-ahead log, etcd ignores the initial options.
    has_data = any(DATA_DIRECTORY.glob("member/wal/*.wal"))
    state = "existing" if has_data else _await_state(own, [host for host in hosts if host != own])
    config = {
        "name": pod_of(own),
        "data-dir": str(DATA_DIRECTORY),
        # Go listens on IPv6 too at this address.
        "listen-client-urls": f"http://0.0.0.0:{CLIENT_PORT}",
        "listen-peer-urls": f"http://0.0.0.0:{PEER_PORT}",
        "advertise-client-urls": f"http://{own}:{CLIENT_PORT}",
        "initial-advertise-peer-urls": _peer_url(own),
        "initial-cluster": ",".join(f"{pod_of(host)}={_peer_url(host)}" for host in hosts),
        "initial-cluster-token": token,
        "initial-cluster-state": state,
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "1h",
        "enable-grpc-gateway": True,
    }
    CONFIG_FILE.write_text(json.dumps(config, indent=1))
    print(f"etcd starts with {'its' if has_data else 'no'} data; the cluster is {state}")


def _peer_url(host: str) -> str:
    return f"http://{host}:{PEER_PORT}"


def _await_state(own: str, others: Sequence[str]) -> State:
    """A result counts when it repeats: while a member replays its log, it lists the members of the past."""
    notes, previous = Notes(), None
    with _announcing_no_data():
        while True:
            try:
                state = _step(own, others, notes)
            except Unavailable as error:
                notes.say(f"this member has no data, and waits: {error}")
                state = None
            if state is not None and state == previous:
                return state
            previous = state
            time.sleep(KUBERNETES_RETRY_S)


def _step(own: str, others: Sequence[str], notes: Notes) -> State | None:
    """None after a change of the members. Raises Unavailable."""
    lists, without_data = {}, []
    for host in others:
        with contextlib.suppress(Unavailable, ValueError):
            answer = _request("GET", f"{_peer_url(host)}/members")
            if answer.status == _NO_DATA:
                without_data.append(host)
            elif answer.status == HTTPStatus.OK:
                lists[host] = answer.json()
    if len(without_data) == len(others):
        return "new"
    if not lists:
        silent = ", ".join(pod_of(host) for host in others if host not in without_data)
        raise Unavailable(f"no answer from {silent}, which may have the cluster's data")
    entries = {
        host: next((one for one in members if _peer_url(own) in one["peerURLs"]), None)
        for host, members in lists.items()
    }
    for host, entry in entries.items():
        if entry is None:
            _change(host, "add", {"peerURLs": [_peer_url(own)]})
            notes.say("added a new member for this pod")
            return None
        if entry.get("clientURLs"):
            _change(host, "remove", {"ID": str(entry["id"])})
            notes.say(f"removed member {entry['id']:x}, whose data are lost")
            return None
    # A founder is listed with its name from the start. An added member gets one when it first runs.
    return "new" if all(entry and entry.get("name") for entry in entries.values()) else "existing"


def _change(host: str, action: str, body: dict[str, Any]) -> None:
    try:
        answer = _request("POST", f"http://{host}:{CLIENT_PORT}/v3/cluster/member/{action}", body)
        if answer.status == HTTPStatus.OK:
            return
        reason = answer.data[:200].decode(errors="replace")
    except Unavailable:
        reason = "no answer"
    raise Unavailable(
        f"{pod_of(host)} cannot {action} the member ({reason}). Both other members must run; if one of "
        'them has lost its data too, see "etcd" in docs/operations/kubernetes.md'
    )


def _request(method: str, url: str, body: Any = None) -> urllib3.BaseHTTPResponse:
    try:
        with urllib3.PoolManager(retries=False, timeout=KUBERNETES_CALL_S) as pool:
            return pool.request(method, url, json=body)
    except urllib3.exceptions.HTTPError as error:
        raise Unavailable(str(error)) from None


class _NoData(BaseHTTPRequestHandler):
    timeout = KUBERNETES_CALL_S

    def do_GET(self) -> None:
        # etcd takes 204 for the delivery of a Raft message, so other paths are refused.
        self.send_response(_NO_DATA if self.path == "/members" else HTTPStatus.SERVICE_UNAVAILABLE)
        self.end_headers()

    do_POST = do_GET

    def log_message(self, format: str, *args: Any) -> None:
        pass


class _PeerPort(socketserver.TCPServer):
    def __init__(self) -> None:
        socketserver.BaseServer.__init__(self, ("", PEER_PORT), _NoData)
        has_both = socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if has_both else socket.AF_INET
        self.socket = socket.create_server(("", PEER_PORT), family=family, dualstack_ipv6=has_both)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A member that hangs up asks again."""


@contextlib.contextmanager
def _announcing_no_data() -> Iterator[None]:
    with _PeerPort() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
