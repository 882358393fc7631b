"""Active-active sites without processes: engine shards, and the transfers that relays make between them."""

import functools

from shmcache import _engine
from shmcache.protocol.shm.directory import even_slots
from shmcache.protocol.shm.slots import slot_bitmap, slot_ranges
from tests.engine.regions import ErrorReply, execute, new_regions, settle

COLLECTIONS = ("hash", "list", "set", "zset")
MEMORY_BYTES = 8 << 20
LOG_BYTES = 1 << 20
HEAL_ROUNDS_MAX = 20


@functools.cache
def _slots(workers):
    """The slot table, and the bitmap of each shard."""
    table = even_slots(workers)
    return table, [slot_bitmap(slot_ranges(table), shard) for shard in range(workers)]


class Site:
    """One instance. Node 0 is a replica. Collections with more than `compact` elements are large."""

    def __init__(self, node, workers=1, compact=128, policy="noeviction"):
        self.node = node
        self.slots, self.bitmaps = _slots(workers)
        self.options = {f"{kind}_compact_entries": compact for kind in COLLECTIONS}
        self.options |= {"node": node} if node else {"replica": True}
        self.regions = [new_regions() for _ in range(workers)]
        self.owners = [
            regions.create(MEMORY_BYTES, log_bytes=LOG_BYTES, policy=policy) for regions in self.regions
        ]
        for shard in range(workers):
            self._configure(shard)
        self.reader = _engine.Reader([(each.data, each.hints) for each in self.regions], self.slots)
        self.splitter = _engine.RecordSplitter(self.slots, workers)
        self.links = []

    def _configure(self, shard):
        self.owners[shard].configure(**self.options)
        self.owners[shard].set_slots(self.bitmaps[shard])

    def follow(self, source):
        self.links.append(Link(source, self))
        return self.links[-1]

    def send(self, commands, flags=0):
        """The replies of the first shard that owns all keys. Commands across shards need real workers."""
        for owner in self.owners:
            replies = execute(owner, commands, flags)
            is_moved = [isinstance(reply, ErrorReply) and reply.code == "MOVED" for reply in replies]
            if not any(is_moved) and commands[0][0] != "FLUSHALL":
                break
        return replies

    def __call__(self, *command):
        return self.send([command])[0]

    def apply(self, records, skipped_node=0):
        for owner, part in zip(self.owners, self.splitter.split(records, skipped_node), strict=True):
            if part:
                owner.apply(part)

    def settle(self):
        for owner in self.owners:
            settle(owner)

    def restart_worker(self, shard=0):
        """As after `kill -9`."""
        self.owners[shard] = self.regions[shard].attach()
        self._configure(shard)

    def total(self, name):
        return sum(owner.stats()[name] for owner in self.owners)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for link in self.links:
            for tailer in link.tailers:
                tailer.close()
        for owner, regions in zip(self.owners, self.regions, strict=True):
            owner.close()
            regions.close()


class Link:
    """Carries the logs of one site to another."""

    def __init__(self, source, target):
        self.source, self.target = source, target
        self.tailers = [_engine.LogTailer(regions.log, "test", 0) for regions in source.regions]
        self.streams = {}
        """Of the shards whose full sync is under way."""

    def overrun(self, shard=0):
        """Lose what the log has for the target, so that only a full sync helps."""
        while self.tailers[shard].poll():
            pass
        self.streams[shard] = _engine.ShardStream(self.source.reader, shard, flushes=True)

    def step(self, shard=0, max_bytes=1):
        """Transfer a slice of the full sync, or else of the log. False if there is nothing to transfer."""
        if shard in self.streams:
            frame = self.streams[shard].read(max_bytes)
            if frame.is_walked:
                del self.streams[shard]
            self.target.apply(frame.records)
            return True
        records = self.tailers[shard].poll(max_bytes)
        self.target.apply(records, self.target.node)
        return bool(records)

    def drain(self):
        """Transfer everything. False if there was nothing."""
        moved = False
        for shard in range(len(self.tailers)):
            while self.step(shard, 1 << 16):
                moved = True
        return moved


def connect(*peers):
    for target in peers:
        for source in peers:
            if source is not target:
                target.follow(source)


def heal(*sites):
    """Transfer and do housekeeping until no site has anything new."""
    for _ in range(HEAL_ROUNDS_MAX):
        for site in sites:
            site.settle()
        if not sum(link.drain() for site in sites for link in site.links):
            return
    raise AssertionError("records circle between the sites")
