"""`python -m shmcache.config` prints docs/reference/configuration.md."""

from . import reference

print(reference(), end="")
