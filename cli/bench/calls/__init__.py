"""Benchmarks of the latency of single client calls."""
