"""Where the shards, nodes and hubs are, and the exchange of requests with them. No sockets."""
