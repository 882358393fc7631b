"""A cluster on Kubernetes: its objects, and the programs that its pods run (docs/internals/kubernetes.md)."""
