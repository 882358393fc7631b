"""The native clients, in layers that import downwards only (docs/internals/client.md)."""
