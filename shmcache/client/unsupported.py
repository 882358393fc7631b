"""Methods of redis-py's that the clients here do not have, and what there is instead. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

from ..errors import Unsupported

_REDIS_PORT: Final = "it applies to connections of the Redis port (--resp): use a Redis client there"
_USERS: Final = "ACLs apply to the Redis port (--resp); file permissions and, over TCP, keys control access for this client (docs/operations/security.md)"
_COMMANDS: Final = "docs/reference/commands.md lists the commands; the Redis port answers COMMAND"
_MODULES: Final = "modules are not supported"
_SENTINEL: Final = "this client finds a cluster's primary itself; the nodes answer SENTINEL at the Redis port (--resp)"
_CLUSTER: Final = "an instance is not a Redis Cluster, and replicas always serve reads"
_FOLLOW: Final = "`shmcache replicate`, `promote`, `demote` and `switchover` change roles"
_FIGURES: Final = "use `info()`, `slowlog_get()`, `shmcache stats` or the Prometheus metrics"
_NEWER: Final = "it is a Redis 8 command"
_OWN_CLASS: Final = "it is internal to redis-py's client"
_SCRIPTS: Final = "a script is stopped after --script-time; SCRIPT KILL on the Redis port stops it earlier"

INSTEAD: Final[dict[str, str]] = {
    "select": "`connect(db=N)` chooses the database of a client",
    "swapdb": "Redis clients have SWAPDB on the Redis port (--resp)",
    "client_list": "`shmcache stats clients` lists the clients, `info()` counts `connected_clients`, and CLIENT LIST on the Redis port lists its connections",
    "auth": "`connect(client_key=...)` authenticates the client (docs/operations/security.md)",
    "quit": "use `close()`",
    "reset": "use `close()`",
    "hello": "this client has one protocol and needs no negotiation",
    "watch": "call it on `pipeline()`",
    "unwatch": "call it on `pipeline()`",
    "monitor": "MONITOR on the Redis port (--resp) shows that port's commands; `shmcache log` shows the writes of all clients",
    "migrate": "`shmcache import redis://HOST:PORT` imports keys, and `shmcache snapshot export` exports them",
    "shutdown": "`shmcache stop` stops an instance",
    "config_resetstat": "counters cannot be reset: subtract the results of two `info()` calls",
    "config_rewrite": "the server never rewrites its configuration file: edit the file",
    "digest_local": _NEWER,
    "stralgo": "use `lcs()`",
    "script_debug": "there is no debugger for scripts",
    "script_kill": _SCRIPTS,
    "function_kill": _SCRIPTS,
    "role": "`shmcache status` shows the role",
    **dict.fromkeys(("replicaof", "slaveof", "failover", "psync", "sync"), _FOLLOW),
    **dict.fromkeys(("hotkeys_get", "hotkeys_reset", "hotkeys_start", "hotkeys_stop"), "use `shmcache stats hot`, or HOTKEYS on the Redis port (--resp)"),
    **dict.fromkeys(
        (
            *("arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems"),
            *("arlen", "armget", "armset", "arnext", "arop", "arring", "arscan", "arseek", "arset"),
            *("backup_abort", "backup_cleanup", "backup_list", "backup_seal", "backup_start", "backup_status"),
            *("bless_clear", "bless_get", "bless_scan", "bless_scan_iter", "bless_set"),
            *("himport_discard", "himport_discard_all", "himport_prepare", "himport_set"),
            *("saddex", "sexpire", "sexpireat", "sexpiretime", "spersist", "spexpire", "spexpireat", "spexpiretime", "spttl", "sttl"),
            *("bitrangeintarray", "blmovem", "bzmove", "lmovem", "sdiffcard", "sunioncard", "xcfgset", "xnack", "zmove", "zmovemember"),
        ),
        _NEWER,
    ),
    **dict.fromkeys(("himport_discard_all_internal", "himport_discard_internal", "himport_prepare_internal", "himport_registry"), _OWN_CLASS),
    "client_list_iter": _REDIS_PORT,
    "keyspace_notifications": "subscribe to keyspace notifications with `pubsub()` (docs/guides/pubsub.md)",
    **dict.fromkeys(("cluster", "readonly", "readwrite"), _CLUSTER),
    **dict.fromkeys(("command", "command_count", "command_docs", "command_getkeys", "command_getkeysandflags", "command_info", "command_list"), _COMMANDS),
    **dict.fromkeys(("bf", "cf", "cms", "ft", "json", "tdigest", "topk", "ts", "vset"), _MODULES),
    **dict.fromkeys(("load_external_module", "module_list", "module_load", "module_loadex", "module_unload"), _MODULES),
    **dict.fromkeys(
        ("client", "from_pool", "get_cache", "get_connection_kwargs", "get_encoder", "get_retry", "parse_response", "set_response_callback", "set_retry"),
        _OWN_CLASS,
    ),
    **{f"acl_{name}": _USERS for name in ("cat", "deluser", "dryrun", "genpass", "getuser", "help", "list", "load", "log", "log_reset", "save", "setuser", "users", "whoami")},
    **{
        f"client_{name}": _REDIS_PORT
        for name in (
            "getredir", "info", "kill", "kill_filter", "no_evict", "no_touch", "pause", "reply", "setinfo", "tracking", "tracking_off", "tracking_on", "trackinginfo",
            "unblock", "unpause",
        )
    },
    **{f"latency_{name}": _FIGURES for name in ("doctor", "graph", "histogram", "history", "latest", "reset")},
    **{f"memory_{name}": _FIGURES for name in ("doctor", "help", "malloc_stats", "purge", "stats")},
    **dict.fromkeys(("debug_object", "debug_segfault", "lolwut"), "the Redis port (--resp) supports a part of it"),
    "sentinel": _SENTINEL,
    **{
        f"sentinel_{name}": _SENTINEL
        for name in (
            "ckquorum", "failover", "flushconfig", "get_master_addr_by_name", "master", "masters", "monitor", "remove", "reset", "sentinels", "set", "slaves",
        )
    },
}  # fmt: skip
"""By the method's name."""


class _Missing:
    """In the place of a method. A `__getattr__` would slow every attribute of its class, and so each command."""

    def __init__(self, home: type[Any], name: str, message: str) -> None:
        self._home, self._name, self._message = home, name, message

    def __get__(self, instance: object, kind: type | None = None) -> Any:
        try:
            # A user's mixin may have it.
            return getattr(super(self._home, kind if instance is None else instance), self._name)
        except AttributeError:
            raise Unsupported(self._message) from None


def explain_missing(kind: type[Any], others: Mapping[str, str] | None = None) -> None:
    """Make the methods of redis-py's that a class lacks raise Unsupported; `others`: more names, with their messages."""
    messages = {name: f"the shmcache client has no {name}(): {instead}" for name, instead in INSTEAD.items()}
    for name, message in {**messages, **(others or {})}.items():
        if not hasattr(kind, name):
            setattr(kind, name, _Missing(kind, name, message))

    def present(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if name in vars(self) or hasattr(type(self), name)]

    kind.__dir__ = present  # type: ignore[assignment]
