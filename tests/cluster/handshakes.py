"""What Redis clients that the tests cannot install send when they connect, and what they need of the replies.

The commands come from reading the clients' sources. A command that starts with `?` may fail.
"""

import re
from dataclasses import dataclass
from typing import NamedTuple

from shmcache.protocol.shm.directory import SLOTS


class Handshake(NamedTuple):
    """Commands, separated by a comma and a space."""

    first: str
    """On every connection."""
    data: str
    """Then at a data port."""
    sentinel: str
    cluster: str
    """After `data`."""


def _named(library):
    return f"?CLIENT SETINFO lib-name {library}, ?CLIENT SETINFO lib-ver 1.0"


_ADDRESS = "SENTINEL get-master-addr-by-name s0"
CLIENTS = {
    "StackExchange.Redis": Handshake(
        f"HELLO 2, CLIENT SETNAME web(SE.Redis-v2.8.0), {_named('SE.Redis')}, CLIENT ID",
        "CONFIG GET timeout, CONFIG GET replica-read-only, CONFIG GET databases, ?SENTINEL MASTERS, "
        "INFO replication, INFO server, ?CLUSTER SLOTS, ?CLUSTER NODES, ?GET __Booksleeve_TieBreak, "
        "ECHO tracer, ROLE",
        f"SENTINEL MASTERS, INFO server, PING, {_ADDRESS}, SENTINEL REPLICAS s0, SENTINEL SENTINELS s0, "
        "SUBSCRIBE +switch-master, SUBSCRIBE +sentinel",
        "CLUSTER NODES, CLUSTER SLOTS, READONLY",
    ),
    "Lettuce": Handshake(
        f"HELLO 3, {_named('Lettuce')}, ?CLIENT MAINT_NOTIFICATIONS on",
        "INFO replication, ROLE",
        f"{_ADDRESS}, SENTINEL MASTER s0, SENTINEL REPLICAS s0, PSUBSCRIBE *",
        "CLIENT SETNAME lettuce#ClusterTopologyRefresh, CLUSTER NODES, INFO, CLUSTER MYID, COMMAND, READONLY",
    ),
    "Jedis": Handshake(_named("jedis"), "PING", f"{_ADDRESS}, SUBSCRIBE +switch-master", "CLUSTER SLOTS"),
    "Redisson": Handshake(
        "PING",
        "INFO replication",
        f"{_ADDRESS}, SENTINEL SLAVES s0, SENTINEL SENTINELS s0",
        "CLUSTER NODES, CLUSTER INFO, READONLY",
    ),
    "go-redis": Handshake(
        f"HELLO 3, ?CLIENT MAINT_NOTIFICATIONS on, {_named('go-redis(,go1.24)')}",
        "PING",
        f"{_ADDRESS}, SENTINEL SENTINELS s0, SENTINEL REPLICAS s0, "
        "SUBSCRIBE +switch-master +replica-reconf-done, PING",
        "CLUSTER SLOTS, COMMAND, READONLY",
    ),
    "rueidis": Handshake(
        f"HELLO 3, CLIENT TRACKING ON OPTIN, CLIENT NO-EVICT ON, {_named('rueidis')}",
        "?CLUSTER SLOTS, ROLE",
        "UNSUBSCRIBE +sentinel +switch-master, PING, "
        "SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot, "
        f"SENTINEL SENTINELS s0, {_ADDRESS}, SENTINEL REPLICAS s0",
        "CLUSTER SLOTS, CLUSTER SHARDS",
    ),
    "ioredis": Handshake(
        _named("ioredis"),
        "INFO",
        f"{_ADDRESS}, SENTINEL SENTINELS s0, SENTINEL SLAVES s0, SUBSCRIBE +switch-master",
        "CLUSTER SLOTS, CLUSTER INFO, READONLY",
    ),
    "node-redis": Handshake(
        f"HELLO 3, {_named('node-redis')}",
        "PING",
        "SENTINEL SENTINELS s0, SENTINEL MASTER s0, SENTINEL REPLICAS s0, "
        "PSUBSCRIBE switch-master [-+]sdown +slave +sentinel [-+]odown +slave-reconf-done",
        "CLUSTER SLOTS, READONLY",
    ),
}
_NODE = re.compile(
    r"[0-9a-f]{40} [\w.:-]+:(?P<port>\d+)@\d+\S* (?P<flags>[a-z,?]+) (-|[0-9a-f]{40}) \d+ \d+ \d+ "
    r"(dis)?connected(?P<slots>( \d+(-\d+)?)*)"
)
_SHARD_NODE = {b"id", b"endpoint", b"ip", b"hostname", b"port", b"tls-port", b"role", b"health"}
"""With `replication-offset`, the only fields that go-redis accepts."""


def _map(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _lines(reply):
    return dict(line.split(":", 1) for line in reply.decode().split("\r\n") if ":" in line)


def _covers_all_slots(ranges):
    return sorted(slot for first, last in ranges for slot in range(first, last + 1)) == [*range(SLOTS)]


@dataclass
class Server:
    """What a client must conclude. The ports are the data ports that it must be sent to."""

    mode: str
    primaries: set[int]
    replicas: set[int]

    def replay(self, wire, client):
        first, data, sentinel, cluster = CLIENTS[client]
        rest = {"standalone": [data], "sentinel": [sentinel], "cluster": [data, cluster]}[self.mode]
        for command in ", ".join([first, *rest]).split(", "):
            words = command.removeprefix("?").upper().split()
            reply = wire.ask(command.removeprefix("?"))
            if isinstance(reply, bytes):
                reply = reply.removeprefix(b"txt:")
            has_failed = isinstance(reply, str) and reply.startswith("-")
            if words[0] == "CLUSTER" and self.mode == "standalone":
                assert reply == "-ERR This instance has cluster support disabled", client
            elif words == ["SENTINEL", "MASTERS"] and self.mode != "sentinel":
                assert reply[:20] == "-ERR unknown command", client
            elif has_failed:
                assert command.startswith("?"), (command, reply)
            elif words[0].endswith("SUBSCRIBE"):
                confirmed = [reply, *(wire.reply() for _ in words[2:])]
                assert [one[1].decode() for one in confirmed] == command.split()[1:]
            else:
                self._check(words, reply)

    def _check(self, words, reply):
        match words:
            case ["HELLO", protocol]:
                found = _map(reply)
                assert (found[b"proto"], found[b"mode"].decode()) == (int(protocol), self.mode)
                assert isinstance(found[b"id"], int) and re.fullmatch(rb"\d+\.\d+\.\d+", found[b"version"])
            case ["INFO", *sections]:
                self._check_info(_lines(reply), sections)
            case ["ROLE"]:
                assert reply[0] == b"master" and isinstance(reply[1], int)
                assert {int(replica[1]) for replica in reply[2]} <= self.replicas
            case ["CONFIG", "GET", name]:
                assert reply[0].decode().upper() == name and reply[1]
            case ["SENTINEL", name, *_]:
                self._check_sentinel(name, reply)
            case ["CLUSTER", name]:
                self._check_cluster(name, reply)
            case ["COMMAND"]:
                assert {len(row) for row in reply} == {10}
                assert next(row[3:6] for row in reply if row[0] == b"mset") == [1, -1, 2]

    def _check_info(self, found, sections):
        if sections != ["REPLICATION"]:
            assert found["redis_mode"] == self.mode and found["run_id"]
        if sections != ["SERVER"]:
            assert found["role"] == "master" and found["master_repl_offset"].isdecimal()
        if not sections:
            assert found["loading"] == "0" and found["connected_clients"].isdecimal()

    def _check_sentinel(self, name, reply):
        if name == "GET-MASTER-ADDR-BY-NAME":
            assert reply[0] == b"127.0.0.1" and {int(reply[1].decode())} == self.primaries
            return
        entries = [_map(one) for one in ([reply] if name == "MASTER" else reply)]
        assert all(isinstance(value, bytes) for entry in entries for value in entry.values())
        ports, flags = {int(one[b"port"]) for one in entries}, {one[b"flags"] for one in entries}
        if name.startswith("MASTER"):
            assert (ports, flags, entries[0][b"name"]) == (self.primaries, {b"master"}, b"s0")
        elif name == "SENTINELS":
            assert flags <= {b"sentinel"}
        else:
            assert (ports, flags) == (self.replicas, {b"slave"})
            links = {(one[b"master-link-status"], int(one[b"master-port"])) for one in entries}
            assert links == {(b"ok", *self.primaries)}

    def _check_cluster(self, name, reply):
        everyone = self.primaries | self.replicas
        if name == "INFO":
            assert _lines(reply)["cluster_state"] == "ok"
        elif name == "SLOTS":
            assert _covers_all_slots(entry[:2] for entry in reply)
            assert {entry[2][1] for entry in reply} == self.primaries
            assert {node[1] for entry in reply for node in entry[2:]} == everyone
        elif name == "SHARDS":
            shards = [_map(shard) for shard in reply]
            edges = [edge for shard in shards for edge in shard[b"slots"]]
            assert _covers_all_slots(zip(edges[::2], edges[1::2], strict=True))
            nodes = [_map(node) for shard in shards for node in shard[b"nodes"]]
            assert all(node.keys() - _SHARD_NODE == {b"replication-offset"} for node in nodes)
            assert everyone in [{node.get(kind) for node in nodes} for kind in (b"port", b"tls-port")]
        elif name == "NODES":
            nodes = [_NODE.fullmatch(line) for line in reply.decode().removesuffix("\n").split("\n")]
            assert sum("myself" in node["flags"] for node in nodes) == 1
            assert {int(node["port"]) for node in nodes if "master" in node["flags"]} == self.primaries
            assert {int(node["port"]) for node in nodes} == everyone
            ranges = [one.split("-") for node in nodes for one in node["slots"].split()]
            assert _covers_all_slots((int(one[0]), int(one[-1])) for one in ranges)
