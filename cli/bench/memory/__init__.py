"""Benchmarks of memory use, and of the pauses when data grow, expire or are evicted."""
