"""Data on their way in and out: streams that other programs can read and write, Redis' dump files, and a Redis that runs.

    records.py     what all of them are made of
    stream.py      the stream of records (docs/operations/import-export.md)
    reading.py     records of a running instance, or of a data folder
    cluster_reading.py  records of all sets of a sharded cluster
    rdb.py         records of a Redis dump file
    aof_files.py   the manifest and the commands of a Redis AOF
    aof_commands.py  those commands, rewritten for the replay
    aof_replay.py  records of an AOF, by a replay in a private engine
    sources.py     which of these formats a file has
    arrival.py     the check that written keys are still there
    loading.py     records into an instance, in batches
    redis_node.py  the address of a Redis, and a connection to it
    redis_sentinel.py  the address of a Sentinel's primary
    redis_copy.py  a running Redis into an instance, page by page
    redis_cluster.py  the primaries of a Redis Cluster as one such source
    command.py     `shmcache snapshot export`, `import`
    redis_command.py  `shmcache import redis://...`
"""
