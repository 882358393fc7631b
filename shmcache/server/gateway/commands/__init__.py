"""Handlers of the commands for connections, users, scripts, pub/sub, keys and the cluster."""
