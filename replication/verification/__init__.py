"""Comparing the data of two instances, for `shmcache verify`."""
