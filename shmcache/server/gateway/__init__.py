"""The gateway process: the Python side of the Redis port (docs/internals/gateway.md)."""
