"""The sidecar of `primaryService`: it puts a label on the primary's pod, which that Service selects.

Only a node with a lease changes labels. It also removes its predecessor's, which may be unable to.
"""

import os
import ssl
import time
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final, NoReturn

import urllib3

from shmcache.errors import ConfigError, ShmcacheError, Unavailable
from shmcache.limits import (
    KUBERNETES_CALL_S,
    KUBERNETES_RELABEL_S,
    KUBERNETES_RETRY_S,
    KUBERNETES_ROLE_POLL_S,
)

from ..local import call_agent
from .pods import Notes, own_index

ROLE_LABEL: Final = "shmcache/role"
PRIMARY: Final = "primary"


def follow_role(instance: str, pods: Sequence[str], account: Path) -> NoReturn:
    """`account`: the directory with a service account's `token`, `ca.crt` and `namespace`."""
    own, notes, due = pods[own_index(pods)], Notes(), 0.0
    # First the others: for a moment the Service has no pod, rather than two.
    labels: dict[str, str | None] = {pod: None for pod in pods if pod != own} | {own: PRIMARY}
    with _api_server(account) as pool:
        while True:
            if not _has_lease(instance):
                due = 0.0
                notes.say("this node is not the primary")
            elif time.monotonic() >= due:
                try:
                    for pod, value in labels.items():
                        _label(pool, account, pod, value)
                    # A former primary's delayed request can undo this.
                    due = time.monotonic() + KUBERNETES_RELABEL_S
                    notes.say(f"this node is the primary: its pod has the label {ROLE_LABEL}={PRIMARY}")
                except Unavailable as error:
                    due = time.monotonic() + KUBERNETES_RETRY_S
                    notes.say(f"this node is the primary, but {error}")
            time.sleep(KUBERNETES_ROLE_POLL_S)


def _has_lease(instance: str) -> bool:
    try:
        return bool(call_agent(instance, "state", KUBERNETES_CALL_S)["lease_left_ms"])
    except ShmcacheError, OSError:
        return False


def _api_server(account: Path) -> urllib3.HTTPSConnectionPool:
    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}", "") for part in ("HOST", "PORT"))
    if not host or not port.isdecimal():
        raise ConfigError("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT must name the API server")
    context = ssl.create_default_context(cadata=(account / "ca.crt").read_text())
    # Python sets it, and then refuses the authorities of older clusters. The chain is still verified.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return urllib3.HTTPSConnectionPool(
        host, int(port), ssl_context=context, retries=False, timeout=KUBERNETES_CALL_S
    )


def _label(pool: urllib3.HTTPSConnectionPool, account: Path, pod: str, value: str | None) -> None:
    """None removes the label. Raises Unavailable."""
    try:
        # The kubelet renews the token.
        token, namespace = ((account / name).read_text().strip() for name in ("token", "namespace"))
        answer = pool.request(
            "PATCH",
            f"/api/v1/namespaces/{namespace}/pods/{pod}",
            json={"metadata": {"labels": {ROLE_LABEL: value}}},
            headers={"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"},
        )
    except (OSError, urllib3.exceptions.HTTPError) as error:
        raise Unavailable(f"it cannot reach the API server: {error}") from None
    if answer.status != HTTPStatus.OK and not (answer.status == HTTPStatus.NOT_FOUND and value is None):
        reason = answer.data[:400].decode(errors="replace")
        raise Unavailable(f"the API server refuses to label pod {pod}: {answer.status} {reason}")
