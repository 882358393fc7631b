"""The data that an instance starts with: their source, the checks on them, and resharding."""
