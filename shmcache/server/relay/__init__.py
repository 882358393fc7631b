"""The relay: what an instance has to do with others (docs/operations/replication.md). It owns the links to them, and where in their logs this instance is.

When it dies, its successor goes on from there; replies that wait for replicas wait for it.
"""

from .process import main as main
