"""Errors that name our spelling of redis-cli's options and commands."""

import re
from collections.abc import Collection, Sequence
from typing import Final

from ..common.outcome import NO_CONNECTION, fail

AT_REDIS_PORT: Final = "use redis-cli at the Redis port (`shmcache serve --resp PORT`)"
_ADVICE: Final = {
    ("-h", "-p", "-s"): "select the instance with --url shm://NAME or --url tcp://HOST:PORT",
    (
        *("-a", "--user", "--pass", "--askpass", "--tls", "--sni", "--cacert", "--cacertdir", "--insecure"),
        *("--cert", "--key", "--tls-ciphers", "--tls-ciphersuites"),
    ): "shm:// needs no login, and tcp:// uses --server-key and --client-key",
    ("-n",): "write it after the command get, set, del, scan or exec; channels have no database",
    ("-t",): "use --timeout",
    ("-r", "-i"): "repeat the command in a shell loop",
    ("-x", "-X"): "`shmcache set KEY -` and `shmcache publish CHANNEL -` read stdin",
    ("-c", "-e", "-4", "-6", "--no-auth-warning", "--verbose"): "leave it out, because it is not needed",
    ("-2", "-3"): "leave it out; replies always have the form of RESP2",
    ("-v",): "use `shmcache --version`",
    ("-d", "-D", "--raw", "--no-raw", "--csv", "--json", "--quoted-json"): (
        "`shmcache exec` prints formatted replies, and `shmcache exec --raw` one item per line"
    ),
    ("--scan", "--pattern", "--quoted-pattern"): "use `shmcache scan --match PATTERN`",
    ("--stat",): "use `shmcache stats --watch 1`",
    ("--bigkeys", "--memkeys", "--memkeys-samples", "--keystats"): "use `shmcache stats memory`",
    ("--hotkeys",): "use `shmcache stats hot`",
    ("--rdb", "--functions-rdb"): "use `shmcache snapshot save` or `shmcache snapshot export`",
    ("--eval",): "use `shmcache exec EVAL SCRIPT NUMKEYS ...`",
    ("--cluster",): "use `shmcache cluster`",
    ("--replica",): "use `shmcache log --follow`",
    ("--pipe", "--quoted-input", "--latency", "--latency-history", "--latency-dist"): AT_REDIS_PORT,
}
_OPTIONS: Final = {flag: advice for flags, advice in _ADVICE.items() for flag in flags}
COMMANDS: Final = {
    "SELECT": "use `shmcache exec -n DATABASE ...`",
    "SUBSCRIBE": "use `shmcache subscribe`",
    "PSUBSCRIBE": "use `shmcache subscribe --pattern`",
    "SSUBSCRIBE": "use `shmcache subscribe --shard`",
    "MONITOR": f"`shmcache log --follow` shows the writes; or {AT_REDIS_PORT}",
    "SHUTDOWN": "use `shmcache stop`",
    "ROLE": "use `shmcache replicas`",
    "FAILOVER": "use `shmcache switchover`",
    "CLIENT": f"`shmcache stats clients` lists the clients; or {AT_REDIS_PORT}",
    **dict.fromkeys(("REPLICAOF", "SLAVEOF"), "use `shmcache replicate` or `shmcache promote`"),
    **dict.fromkeys(("ACL", "AUTH", "CLUSTER", "COMMAND", "DEBUG", "HELLO", "LATENCY"), AT_REDIS_PORT),
    **dict.fromkeys(("MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH", "MIGRATE", "SWAPDB"), AT_REDIS_PORT),
}
"""Advice for the Redis commands that `exec` cannot run."""


def refuse_option(word: str, following: str, own: Collection[str]) -> None:
    """Exit if `word` is an option of redis-cli. `own`: the flags that this command has itself."""
    if word.startswith("--"):
        flag = word.partition("=")[0]
    else:
        flag = word[:2] if re.fullmatch(r"-[np]\d+", word) else word
    # Our -h (help) and -p (patterns) are followed by no host or port.
    is_address = (flag == "-h" and following[:1] not in "-") or (flag == "-p" and following.isdecimal())
    if flag in _OPTIONS and (flag not in own or is_address):
        data = "Data that starts with a dash goes after --"
        fail(f"redis-cli's option {flag} is not supported here: {_OPTIONS[flag]}. {data}", NO_CONNECTION)


def refuse_before_command(words: Sequence[str], commands: Collection[str]) -> None:
    """Exit if the command line begins with an option of redis-cli or with a Redis command."""
    at = 0
    while at < len(words) and words[at].startswith("-"):
        following = "".join(words[at + 1 : at + 2])
        refuse_option(words[at], "" if following in commands else following, ("-h",))
        at += 2 if words[at] in ("-u", "--url") else 1
    name, argument, *_ = *words[at:], "", ""
    if name == "keys" and set(argument) & set("*?[:"):
        fail("`keys` manages encryption keys: use `shmcache scan --match PATTERN`", NO_CONNECTION)
    if name and name not in commands:
        from .replies import is_command

        upper = name.upper()
        if advice := f"use `shmcache exec {upper} ...`" if is_command(upper) else COMMANDS.get(upper):
            fail(f"{name} is a Redis command: {advice}", NO_CONNECTION)


def check_data(command: str, data: Sequence[str]) -> None:
    """Exit if `set` got SET's options as arguments."""
    if command == "set" and len(data) > 2:
        advice = "use --ex, --nx, --xx and --keepttl, or `shmcache exec SET ...`"
        fail(f"set takes one key and one value. For the options of SET, {advice}", NO_CONNECTION)
