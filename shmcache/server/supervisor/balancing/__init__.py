"""Moving memory between shards (docs/internals/memory-limit.md)."""
