"""Benchmarks that replay a recorded trace: miss ratios of eviction policies, and throughput."""
