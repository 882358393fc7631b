"""What a cache does while shards cannot be reached, and how it repairs their keys afterwards."""
