"""Makes the processes of a server obey the pauses of `tests/support/slow_work.py`."""

# A preloaded server may import this file late.
import os
import sys

if any(word.startswith("shmcache.server") for word in sys.orig_argv):
    from tests.support.slow_work import obey

    obey(os.environ["SLOW_WORK"])
