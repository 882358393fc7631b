"""`shmcache bench bulk`: snapshots, restores, AOF replays and full syncs of a large node."""
