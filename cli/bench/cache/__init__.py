"""The benchmark of `shmcache.Cache` against other cache libraries."""
