"""The agent: it renews the primary lease and changes this node's role (docs/internals/cluster.md).

It is a process of its own because a relay can stall for seconds on a large value.
"""

from .process import main as main
