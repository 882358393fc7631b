"""redis-py. `clients.py` describes the arguments, input and output."""

import sys
import time
from collections.abc import Callable
from typing import Any, Final

KEYS: Final = [f"key:{at * 7 % 1000}" for at in range(1000)]
TENS: Final = [KEYS[at : at + 10] for at in range(0, len(KEYS), 10)]
VALUE: Final = b"v" * 64


def _mix(client: Any, at: int) -> Any:
    *reads, write = TENS[at % 100]
    for key in reads:
        client.get(key)
    return client.set(write, VALUE)


WORKS: Final[dict[str, Callable[[Any, int], Any]]] = {
    "get": lambda client, at: client.get(KEYS[at % 1000]),
    "set": lambda client, at: client.set(KEYS[at % 1000], VALUE),
    "mget": lambda client, at: client.mget(TENS[at % 100]),
    "mix": _mix,
}


def main(own: str, *others: str) -> None:
    import redis

    from shmcache.redis import Redis

    local, clock = Redis(unix_socket_path=own), time.perf_counter_ns
    clients = [local, *(redis.Redis(unix_socket_path=path) for path in others)]
    for line in sys.stdin:
        target, work, calls = line.split()
        client, step, times = clients[int(target)], WORKS[work], []
        for at in range(int(calls)):
            began = clock()
            reply = step(client, at)
            times.append(clock() - began)
            if not reply:
                sys.exit(f"{work} failed")
        print(local.local_reads().local, *times, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
