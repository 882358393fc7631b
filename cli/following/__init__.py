"""`shmcache import --follow`: a copy of a Redis that stays current (docs/internals/following.md).

source.py      the primaries of a server, a Sentinel's set or a Redis Cluster, and where they are now
link.py        the replication link to one primary
spool.py       what a link has received, in memory and in temporary files
rewriting.py   commands of the stream that the engine does not take as they are
target.py      the locked instance or cluster, and the import's state in it
follower.py    applies the links' data to the target
comparison.py  compares all keys while the source takes writes
fence.py       pauses the source, and makes it refuse writes
saving.py      brings the target's data to its disk
cutover.py     the steps of `--cutover`
session.py     takes the lock, also from another import, and runs `--follow`, `--cutover` or `--abort`
console.py     messages, the status line, signals and the operator's confirmation
"""
