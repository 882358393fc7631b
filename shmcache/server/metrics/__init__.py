"""The metrics process: figures of an instance for Prometheus, over HTTP (docs/reference/metrics.md). It owns nothing but its port: nobody else notices its death.

`common/gather.py` asks the instance's processes, `families` names what they said. `readings` makes the views that `shmcache top` and the `page` show.
"""

from .process import main as main
