"""All modules that answer commands: importing them registers what they answer."""

# ruff: noqa: F401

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
