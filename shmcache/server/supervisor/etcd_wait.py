"""A starting node's first read of etcd, which waits until etcd is up."""

import contextlib
import itertools
import math
import time
from typing import Any

from ...cluster.etcd import Etcd, Misconfigured
from ...cluster.registry import Registry, prefix_of
from ...cluster.settings import EtcdSettings
from ...errors import Unavailable
from ...limits import CLUSTER_JOIN_LINE_S, CLUSTER_JOIN_PAUSE_S_MAX, CLUSTER_JOIN_S, ETCD_TIMEOUT_S_MAX
from .progress import Steps


def read_registry(settings: EtcdSettings, cluster: str, steps: Steps, log: Any, *, waits: bool) -> Registry:
    """A stop signal ends the wait. Raises ConfigError if etcd refuses this node, and Unavailable."""
    note, attempts = steps.begin("wait for etcd"), itertools.count(1)
    gives_up_at, logged_at = math.inf, -math.inf
    with contextlib.closing(Etcd(settings, prefix_of(cluster))) as etcd:
        while True:
            try:
                etcd.check_version(ETCD_TIMEOUT_S_MAX / 2)
                values = etcd.read(ETCD_TIMEOUT_S_MAX / 2)
                break
            except Unavailable as error:
                now, is_suspect = time.monotonic(), isinstance(error, Misconfigured)
                # The gateway of a member that is starting can fail in the same way for a moment.
                gives_up_at = min(gives_up_at, now + CLUSTER_JOIN_S) if is_suspect else math.inf
                if not waits or now >= gives_up_at:
                    raise
                if now - logged_at >= CLUSTER_JOIN_LINE_S:
                    logged_at = now
                    log.warning("waiting for etcd; the node starts when etcd answers", reason=str(error))
            # Each attempt counts as progress: a restart by systemd or Kubernetes would not help.
            note(0, None, attempt := next(attempts))
            time.sleep(min(attempt / 10, CLUSTER_JOIN_PAUSE_S_MAX))
    steps.end()
    return Registry.parse(values)
