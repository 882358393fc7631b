"""Security options that let an instance start, but probably not as its operator meant it."""

import difflib
import itertools
import os
from typing import Any, Final

from ...config import Config
from ...protocol.connections import curve
from ...protocol.connections.password_files import password_warning
from ...protocol.shown import shown

_FILE_OPTIONS: Final = {
    "security": ("server_key", "authorized", "peer_keys", "operator_keys"),
    "resp": (
        *("resp_acl_file", "resp_password_file", "resp_sentinel_password_file"),
        *("resp_tls_cert", "resp_tls_key", "resp_tls_ca"),
    ),
    "persistence": ("data_key_file",),
    "cluster": ("etcd_ca", "etcd_cert", "etcd_key", "etcd_password_file"),
}
_NEIGHBOURS_MAX: Final = 1_000
"""Entries of a directory that are compared with a missing file's name."""
_SIMILAR_MAX: Final = 3


def _similar_files(path: str) -> list[str]:
    folder, name = os.path.split(path)
    try:
        with os.scandir(folder) as entries:
            names = sorted(entry.name for entry in itertools.islice(entries, _NEIGHBOURS_MAX))
    except OSError:
        return []
    # A dangling symbolic link lists its own name.
    names = [other for other in names if other != name]
    suffix = os.path.splitext(name)[1]
    of_its_kind = [other for other in names if suffix and other.endswith(suffix)]
    found = dict.fromkeys([*difflib.get_close_matches(name, names, _SIMILAR_MAX), *of_its_kind])
    return [os.path.join(folder, other) for other in found][:_SIMILAR_MAX]


def _consequence(config: Config, option: str) -> str:
    resp = config.resp
    if option != "resp_acl_file" or not (resp.resp or resp.resp_tls):
        return ""
    return ", so the server started with only the user `default`"


def missing_files(config: Config) -> list[dict[str, str]]:
    """For each security file that is named but absent: `option`, `path` and a `text` for the operator.

    A start fails without a file that it needs at once. These are the others: ACL SAVE creates the ACL file,
    and keys are read only when an address needs them.
    """
    found = []
    for group, options in _FILE_OPTIONS.items():
        for option in options:
            given = getattr(getattr(config, group), option)
            if not given or os.path.exists(given) or (option == "peer_keys" and curve.is_key(given)):
                continue
            flag, path = "--" + option.replace("_", "-"), os.path.abspath(given)
            text = f"{flag} {path} does not exist{_consequence(config, option)}"
            if similar := _similar_files(path):
                text += f"; similar files: {', '.join(similar)}"
            found.append({"option": flag, "path": path, "text": shown(text)})
    return found


def doubtful_passwords(config: Config) -> list[dict[str, str]]:
    """As `missing_files`, for each password file that may hold more than its operator intended."""
    found = []
    for group, options in _FILE_OPTIONS.items():
        for option in options:
            path = getattr(getattr(config, group), option)
            if option.endswith("password_file") and (text := password_warning(path)):
                flag = "--" + option.replace("_", "-")
                found.append({"option": flag, "path": os.path.abspath(path), "text": shown(text)})
    return found


def findings(config: Config) -> dict[str, Any]:
    """The supervisor's answer to the request `security`, which `doctor` sends."""
    security = config.security
    endpoints = [*config.network.listen, config.replication.relay_listen, config.cluster.agent_listen]
    uses_curve = any(curve.needs_curve(security.curve, endpoint) for endpoint in endpoints)
    return {
        "missing_files": missing_files(config),
        "doubtful_passwords": doubtful_passwords(config),
        "lacks_operator_keys": uses_curve and not security.operator_keys,
    }
