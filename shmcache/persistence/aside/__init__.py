"""`DATA_DIR/aside/`: files that other data have replaced (docs/internals/log-and-files.md)."""
