"""What an operator of etcd does: accounts, permissions and alarms, through its JSON gateway."""

import base64
import json
from typing import Any

import urllib3

USER = PASSWORD = "cache"
_TIMEOUT_S = 30.0


class EtcdAdmin:
    """For an etcd of one member. It enables authentication, and creates USER with access to all keys."""

    def __init__(self, url: str) -> None:
        self._url = url
        for name in ("root", USER):
            self._post("auth/user/add", {"name": name, "password": PASSWORD})
            self._post("auth/role/add", {"name": name})
            self._post("auth/user/grant", {"user": name, "role": name})
        self._post("auth/role/grant", _grant("READWRITE"))
        self._post("auth/enable", {})

    def deny_writes(self, is_denied: bool) -> None:
        self._post_as_root("auth/role/grant", _grant("READ" if is_denied else "READWRITE"))

    def raise_nospace(self, is_raised: bool) -> None:
        """The alarm that etcd raises when its database exceeds the quota."""
        member = self._post_as_root("maintenance/status", {})["header"]["member_id"]
        action = "ACTIVATE" if is_raised else "DEACTIVATE"
        self._post_as_root("maintenance/alarm", {"action": action, "memberID": member, "alarm": "NOSPACE"})

    def _post_as_root(self, path: str, request: dict[str, Any]) -> Any:
        token = self._post("auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
        return self._post(path, request, Authorization=token)

    def _post(self, path: str, request: dict[str, Any], **headers: str) -> Any:
        with urllib3.PoolManager(timeout=_TIMEOUT_S) as pool:
            reply = pool.request("POST", f"{self._url}/v3/{path}", body=json.dumps(request), headers=headers)
        assert reply.status == 200, f"{path}: {reply.data!r}"
        return json.loads(reply.data)


def _grant(permission: str) -> dict[str, Any]:
    first, end = (base64.b64encode(key).decode() for key in (b"/", b"0"))
    return {"name": USER, "perm": {"permType": permission, "key": first, "range_end": end}}
