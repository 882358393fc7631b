"""The Redis port of a cluster node (docs/internals/cluster.md). Only a gateway in a cluster imports this."""
