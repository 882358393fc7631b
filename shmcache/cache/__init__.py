"""`shmcache.Cache`: Python values, one load per miss, tags and locks, on top of the client (docs/guides/cache.md).

sync, aio               the public classes. A hit is one native call; all else goes to the modules below
store, holds, listing   reads and writes; locks and semaphores; iteration. Written once, as coroutines
checks                  what `check` verifies at start-up
memoize, signatures     the decorator
locators, fingerprints  a call's key (`call_keys`, `key_patterns`), and what else its result depends on
drivers                 how these coroutines wait: in a thread, where they never suspend, or in an event loop
state, background       what all threads of a cache share; its own threads
loading/, failures      `get_or_compute` after a miss; a load's exception for its waiters
encoding/               how keys and values are stored
outages/, replica_sets/ shards that are down; clusters

Stored pickles and fingerprints name some modules of this directory, so those cannot move
(tests/cache/test_module_names.py).
"""
