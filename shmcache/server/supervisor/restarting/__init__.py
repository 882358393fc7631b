"""Replacing child processes: after a crash, after a stall, and in a rolling restart."""
