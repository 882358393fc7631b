"""`python -m tests.support.small_bench bench WORDS`: a benchmark with fewer clients, unless `--long`."""

import json
import subprocess
import sys

from tests.support import preloaded
from tests.support.tiers import scaled


def bench_rows(words: str) -> list[dict]:
    command = [sys.executable, "-P", "-m", __name__, "bench", *words.split(), "--json"]
    return json.loads(subprocess.check_output(command))["rows"]


if __name__ == "__main__":
    from shmcache.cli import main

    if sys.argv[2] in ("commands", "resp"):
        from shmcache.cli.bench.common import load

        # Each does a TLS or CURVE handshake for each run. The other modules copy it at their import.
        load.CLIENTS = scaled(4, load.CLIENTS)
    elif sys.argv[2] == "cache":
        from shmcache.cli.bench.cache import large_values

        # Each is an interpreter that imports a library of tables.
        large_values._HOLDERS = scaled(2, large_values._HOLDERS)
    preloaded.use_in_benchmarks()
    main()
