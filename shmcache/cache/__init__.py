"""`shmcache.Cache`: Python values, one load per miss, tags and locks, on top of the client (docs/guides/cache.md).

sync, aio                the public classes. A hit is one native call; all else goes to the modules below
store, loads, holds      reads and writes; `get_or_compute`; locks and semaphores. Written once, as coroutines
memoize, signatures      the decorator. `handover` keeps its recursion shallow
locators, fingerprints   a call's key (`call_keys`, `key_patterns`), and what else its result depends on
drivers                  how these coroutines wait: in a thread, where they never suspend, or in an event loop
state, background        what all threads of a cache share; its own threads
values, packing, pickles how values are stored; graphs and tables have shared references and Arrow
keys, listing            tuple and UUID keys; iteration and remaining TTL
failures, exits          a load's exception for its waiters; refreshes at the end of a program
sets, set_renewals       the replica set of a key, and its client; a renewal thread for each set
outage, dropped, repair  which shards are down; keys whose write was dropped; the deletion of their old values
"""
