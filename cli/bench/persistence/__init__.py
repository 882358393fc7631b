"""Benchmarks of snapshots, the append-only file and restarts."""
