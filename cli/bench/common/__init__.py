"""What the benchmarks share: the launcher, peers, load generators, timing and results."""
