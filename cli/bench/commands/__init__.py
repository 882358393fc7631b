"""Benchmarks of commands and pub/sub, most of them against Redis."""
