"""All modules that answer commands: importing them registers what they answer."""

from . import (
    acl_commands,
    client_commands,
    cluster_commands,
    commandlog,
    config_commands,
    databases,
    debug_commands,
    hotkeys,
    info_commands,
    keeping,
    latency_commands,
    migrating,
    pubsub_commands,
    rdb_sync,
    script_commands,
    sentinel_commands,
    server_commands,
    session_commands,
    swapping,
    table_commands,
    tracking_commands,
)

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
