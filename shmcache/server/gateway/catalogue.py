"""All modules that answer commands: importing them registers what they answer."""

from . import databases
from .administration import config_commands, keeping, rdb_sync, server_commands
from .commands import (
    acl_commands,
    client_commands,
    cluster_commands,
    migrating,
    pubsub_commands,
    script_commands,
    sentinel_commands,
    session_commands,
    swapping,
    table_commands,
    tracking_commands,
)
from .diagnostics import commandlog, debug_commands, hotkeys, info_commands, latency_commands

_MODULES = (
    session_commands,
    databases,
    acl_commands,
    client_commands,
    config_commands,
    info_commands,
    keeping,
    migrating,
    server_commands,
    debug_commands,
    commandlog,
    hotkeys,
    rdb_sync,
    latency_commands,
    cluster_commands,
    pubsub_commands,
    script_commands,
    sentinel_commands,
    swapping,
    table_commands,
    tracking_commands,
)


def complete() -> int:
    """How many modules there are; by then all of them are imported."""
    return len(_MODULES)
