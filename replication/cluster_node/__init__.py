"""The relay of a cluster node: it obeys the agent's orders, and reports the node's condition."""
