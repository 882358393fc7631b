"""Lets a supervisor fork its children after `--restore`, despite the idle threads of the archive's library.

That is safe only without `--archive`, because then no child uses the library.
"""
# A preloaded server may import this file late.

import threading

from shmcache.server.supervisor import children

children.may_fork = lambda: threading.active_count() == 1
