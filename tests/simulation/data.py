"""The writes of a simulation, and a model of what each instance must hold.

Each write is a transaction on one slot that also stores its own number there. So a slot's number names the
exact contents that it must have, and all writes that led to them.
"""

from shmcache import _engine
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, bitmap_of
from shmcache.replication.shipping import OwnLogs
from tests.engine.regions import execute
from tests.simulation.instance import LOG_BYTES, UNIX_MS
from tests.simulation.network import Violation

TAGS = "abcd"
STRINGS = range(8)
EXPIRY_MS = UNIX_MS * 2


def shard_of(node, tag):
    return node.snapshot.slots[2 * _engine.key_slot(tag)]


def run(node, tag, commands, flags=0):
    """The keys get the hash tag."""
    commands = [(name, f"{{{tag}}}{key}", *rest) for name, key, *rest in commands]
    return execute(node.owner(shard_of(node, tag)), commands, flags)


def number_at(node, tag):
    return int(node.owners[shard_of(node, tag)].command("GET", f"{{{tag}}}number") or 0)


def numbers_at(node):
    return {tag: number_at(node, tag) for tag in TAGS}


def contents_at(node, tag):
    """Strings with their expiry times, and the fields of a large hash."""
    reads = [(name, key) for key in STRINGS for name in ("GET", "PEXPIRETIME")]
    *found, fields = run(node, tag, [*reads, ("HGETALL", "hash")])
    return {key: tuple(found[2 * key : 2 * key + 2]) for key in STRINGS if found[2 * key] is not None} | dict(
        zip(fields[::2], fields[1::2], strict=True)
    )


class Data:
    def __init__(self, world):
        self.world, self.versions = world, [(0, {})]
        """By number: the previous write to its slot, and the contents."""
        self.latest = {}
        """By writer, history and tag: the number and the stamp."""

    def write(self, node):
        """Returns its tag and number."""
        chance, number = self.world.random, len(self.versions)
        tag, commands, value = chance.choice(TAGS), [], b"%d." % number
        previous = number_at(node, tag)
        contents = dict(self.versions[previous][1])
        for name in chance.choices(("SET", "SET", "DEL", "APPEND", "PEXPIREAT", "HSET", "HSET", "HDEL"), k=4):
            key = chance.choice(STRINGS)
            field, (old, expiry) = b"f%d" % key, contents.get(key, (b"", -1))
            if name == "SET":
                # An APPEND to a long string is logged as a patch.
                contents[key] = value * chance.choice((1, 1, 1, 400)), -1
                commands.append((name, key, contents[key][0]))
            elif name == "APPEND":
                contents[key] = old + value, expiry
                commands.append((name, key, value))
            elif name == "PEXPIREAT" and old:
                contents[key] = old, EXPIRY_MS + number
                commands.append((name, key, EXPIRY_MS + number))
            elif name == "HSET":
                contents[field] = value
                commands.append((name, "hash", field, value))
            else:
                contents.pop(field if name == "HDEL" else key, None)
                commands.append((name, "hash", field) if name == "HDEL" else ("DEL", key))
        self._commit(node, tag, commands, previous, contents)
        self.latest[node.replica_id, node.stored and node.stored.history, tag] = (
            number,
            node.owners[shard_of(node, tag)].last_stamp,
        )
        return tag, number

    def _commit(self, node, tag, commands, previous, contents):
        commands = [*commands, ("SET", "number", len(self.versions))]
        assert run(node, tag, commands, _engine.FLAG_TRANSACTION)[-1] == "OK"
        self.versions.append((previous, contents))
        node.is_rung = True

    def renew_ttls(self, node):
        """Outside of a transaction, the record of a new TTL has no value. `converge` compares these."""
        for tag in TAGS:
            expiry_ms = EXPIRY_MS + self.world.t
            run(
                node,
                tag,
                [("SET", "lasting", "", "NX", "PXAT", EXPIRY_MS), ("PEXPIREAT", "lasting", expiry_ms)],
            )
        node.is_rung = True

    def flood(self, node):
        """A sixteenth of a log."""
        run(node, "a", [("SET", "filler", bytes(LOG_BYTES // 64))] * 4 + [("DEL", "filler")])
        node.is_rung = True

    def adopt(self, node):
        """The operator has accepted incomplete data, so they are the model from now on."""
        for tag in TAGS:
            run(node, tag, [("DEL", "hash")])
            self._commit(node, tag, [], number_at(node, tag), contents_at(node, tag))

    def has(self, node, numbers):
        """Whether the node has these writes, by tag."""
        for tag, wanted in numbers.items():
            number = number_at(node, tag)
            while number > wanted:
                number = self.versions[number][0]
            if number != wanted:
                return False
        return True

    def check(self, node):
        for tag, number in numbers_at(node).items():
            if wrong := contents_at(node, tag).items() ^ self.versions[number][1].items():
                keys = sorted({str(key) for key, _ in wrong})
                raise Violation(f"{self.world.t} ms: {node.name} has wrong data in slot {tag}: {keys}")

    def check_if_caught_up(self, node):
        if node.relay is not None and (stream := node.relay.roles.stream) and stream.is_caught_up:
            self.check(node)

    def check_arrivals(self):
        """A client reads its own write at a replica as soon as the region says so, also during a sync."""
        for node in self.world.nodes.values():
            if node.relay and node.stored and node.stored.syncing and (stream := node.relay.roles.stream):
                for tag in TAGS:
                    number, stamp = self.latest.get(
                        (stream.welcome.replica_id, stream.welcome.history, tag), (0, 0)
                    )
                    table = node.region.upstream_table()
                    shard = table.shard_of(_engine.key_slot(tag)) if table.shards else None
                    has_arrived = shard is not None and node.region.stamp(shard) >= stamp
                    if has_arrived and not self.has(node, {tag: number}):
                        raise Violation(f"{self.world.t} ms: {node.name} lacks a write that it calls arrived")

    def converge(self, find_primary, most_ms=30_000):
        """Without further writes, every node gets the primary's data, and acknowledges them."""
        world, until = self.world, self.world.t + most_ms
        while True:
            primary = find_primary()
            behind = [node.name for node in world.nodes.values() if not _is_equal(node, primary)]
            if not behind:
                break
            if world.t > until:
                raise Violation(f"{world.t} ms: {behind} do not catch up with {primary.name}")
            world.run(100)
        for node in world.nodes.values():
            self.check(node)
            if _entries(node) != _entries(primary):
                raise Violation(f"{world.t} ms: {node.name} differs from {primary.name}")


def _entries(node):
    """Each key with its stamp, expiry time and digest."""
    reader, shards = OwnLogs(node.snapshot).reader, range(len(node.owners))
    return {
        entry
        for shard in shards
        for entry in reader.slot_entries(shard, bitmap_of(ALL_SLOTS), 0, 1_000, True)
    }


def _is_equal(node, primary):
    if node is primary:
        return True
    if not (stream := node.relay and node.relay.roles.stream) or not stream.is_caught_up:
        return False
    upstream = next(one.relay for one in node.world.nodes.values() if one.address == stream.remote.address)
    follower = upstream and upstream.node.acks.followers.get(node.replica_id)
    is_counted = follower and sum(follower.positions.values()) == sum(upstream.node.heads().values())
    return is_counted and numbers_at(node) == numbers_at(primary)
