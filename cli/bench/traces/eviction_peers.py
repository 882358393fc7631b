"""Replay a trace on Redis and Memcached, in pipelines. Each function returns the misses and the keys held."""

import socket
from collections.abc import Sequence
from typing import Final

from ..common.launcher import PeerMissing
from ..common.peers import exchange, memcached_socket, memcached_stats, redis_server

_PIPELINE: Final = 50
"""Short, because Redis counts its input buffer against the limit."""
_IDLE_S_MAX: Final = 4_000_000
"""Well within the 24 bits of Redis' LRU clock."""


def redis(keys: Sequence[bytes], value: bytes, memory_bytes: int) -> tuple[int, int]:
    """`allkeys-lru`, with `memory_bytes` in addition to what the empty server uses.

    Redis' LRU clock counts seconds, so a fast replay would make it evict at random. Each request
    therefore restores its key with an idle time that falls along the trace.
    """
    with redis_server() as server, socket.socket(socket.AF_UNIX) as connection:
        client = server.client
        connection.connect(server.path)
        client.set(keys[0], value)
        dump = client.dump(keys[0])
        request = (
            b"*2\r\n$6\r\nEXISTS\r\n$16\r\n%b\r\n*7\r\n$7\r\nRESTORE\r\n$16\r\n%b\r\n$1\r\n0\r\n"
            + b"$%d\r\n%b\r\n" % (len(dump), dump.replace(b"%", b"%%"))
            + b"$7\r\nREPLACE\r\n$8\r\nIDLETIME\r\n$7\r\n%d\r\n"
        )

        def misses(start: int) -> int:
            idle_s = 2 * _IDLE_S_MAX - start * _IDLE_S_MAX // len(keys)
            packet = b"".join([request % (key, key, idle_s) for key in keys[start : start + _PIPELINE]])
            replies = exchange(connection, packet + b"PING\r\n", b"+PONG\r\n")
            if b"-" in replies:
                raise PeerMissing(f"Redis replied {replies[replies.index(b'-') :].splitlines()[0].decode()}")
            return replies.count(b":0")

        misses(0)  # allocates the buffers and the commands' statistics
        client.flushall()
        client.config_set("maxmemory-policy", "allkeys-lru")
        client.config_set("maxmemory", client.info("memory")["used_memory"] + memory_bytes)
        return sum(map(misses, range(0, len(keys), _PIPELINE))), client.dbsize()


def memcached(keys: Sequence[bytes], value: bytes, memory_bytes: int) -> tuple[int, int]:
    """`memory_bytes` is a whole number of MB. Memcached's hash table is outside of that limit."""
    request = b"mg %%b\r\nadd %%b 0 0 %d noreply\r\n%b\r\n" % (len(value), value.replace(b"%", b"%%"))
    misses = 0
    # The largest item must not exceed half of the memory.
    with memcached_socket("-m", str(memory_bytes >> 20), "-I", "512k") as connection:
        for start in range(0, len(keys), _PIPELINE):
            packet = b"".join([request % (key, key) for key in keys[start : start + _PIPELINE]])
            replies = exchange(connection, packet + b"get end\r\n", b"END\r\n")
            if b"ERROR" in replies:
                raise PeerMissing("Memcached refused a request; version 1.6 or later is needed")
            misses += replies.count(b"EN\r\n")
        return misses, int(memcached_stats(connection)["curr_items"])
