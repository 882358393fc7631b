"""The checks of an instance's security options, from its supervisor's findings."""

import os
from collections.abc import Iterator, Mapping
from typing import Any

from shmcache.errors import ShmcacheError

from ..common.connection import call_supervisor
from .checks import Check, quoted


def read_findings(instance: str, timeout_s: float) -> dict[str, Any]:
    """Empty if the supervisor does not answer."""
    try:
        return call_supervisor(instance, "security", timeout_s)
    except ShmcacheError:
        return {}


def security_checks(instance: str, findings: Mapping[str, Any]) -> Iterator[Check]:
    for missing in findings.get("missing_files", ()):
        advice = "correct the path and restart the instance"
        if missing["option"] == "--resp-acl-file":
            advice += ", or create the users and run ACL SAVE"
        command = f"ls -l {quoted(os.path.dirname(missing['path']))}"
        yield Check(f"{missing['option']} of {instance}", "warn", missing["text"], advice, command)
    for doubt in findings.get("doubtful_passwords", ()):
        advice = "if that is not intended, edit the file and restart the instance"
        command = f"wc {quoted(doubt['path'])}"
        yield Check(f"{doubt['option']} of {instance}", "warn", doubt["text"], advice, command)
    if findings.get("lacks_operator_keys"):
        yield Check(
            f"operator keys of {instance}",
            "warn",
            "every authorized CURVE key, also an application's, can start a failover or change roles",
            "list the operators' public keys, and restart the instance with --operator-keys",
            serve_option="--operator-keys /etc/shmcache/operators",
        )
