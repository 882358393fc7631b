"""A cache on a cluster: the replica set of a key, acknowledgements, and locks across a failover."""
