"""What `cluster status` checks in addition to its survey: etcd's alarms, and the primaries' ports."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

from shmcache.errors import CacheTimeout, ShmcacheError, Unavailable
from shmcache.protocol.connections.reachability import client_ports_error

from .access import Access
from .survey import Answer, Survey

_ATTEMPTS: Final = 2
"""A worker may miss one question because of a long command."""


@dataclass(frozen=True, slots=True)
class Inspection:
    alarms: list[str] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)
    """By a primary's id: why a write from this host would not reach its workers."""


def inspect(access: Access, survey: Survey) -> Inspection:
    primaries = [one for one in survey.answers.values() if one.lease_left_ms]
    alarms: list[str] = []
    with ThreadPoolExecutor(len(primaries) or 1) as pool:
        errors = pool.map(lambda primary: _client_error(access, primary), primaries)
        # If etcd is unreachable, the survey says so, and has waited for it already.
        with contextlib.suppress(ShmcacheError):
            alarms = access.alarms() if survey.registry is not None else []
    return Inspection(alarms, {one.node.id: error for one, error in zip(primaries, errors, strict=True)})


def _client_error(access: Access, primary: Answer) -> str:
    node = primary.node
    if not primary.is_mapped_here and (
        reason := client_ports_error(node, access.timeout_s, is_resp_public=primary.is_resp_public)
    ):
        return reason
    for _ in range(_ATTEMPTS):
        try:
            silent = [str(shard) for shard, _ in access.call_router(node, "overview")["silent"]]
        except (CacheTimeout, Unavailable) as error:
            reason = f"the router of node {node.name} does not answer ({error})"
            continue
        except ShmcacheError:
            # A router that refuses the question is running.
            return ""
        if not silent:
            return ""
        reason = f"on node {node.name}, no worker answers for shard(s) {', '.join(silent)}"
    return reason
