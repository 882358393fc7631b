"""An instance that a client starts in the background (docs/guides/auto-start.md)."""
