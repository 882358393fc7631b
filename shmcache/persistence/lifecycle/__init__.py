"""Which copy of the data survives a start or a restore (docs/internals/data-lifecycle.md)."""
