"""Benchmarks of what an instance costs its host: when idle, when large, and when monitored."""
