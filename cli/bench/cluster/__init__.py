"""Benchmarks of several nodes: replication, failover, slot moves and etcd."""
