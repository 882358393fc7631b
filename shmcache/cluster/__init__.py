"""The control plane: etcd, and the rules by which nodes change roles (docs/internals/cluster.md)."""
