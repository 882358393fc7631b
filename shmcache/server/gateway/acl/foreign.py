"""Commands and categories that Redis, Valkey or their modules have and shmcache lacks. No I/O.

A rule that names one is kept and has no effect. Any other unknown name is an error, as in Redis:
a misspelled `-flushal` must not leave FLUSHALL allowed.
"""

from typing import Final

_NAMES: Final = frozenset(
    """
    pfdebug pfselftest psync restore-asking sentinel host: post stralgo

    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset
    arnext arop arring arscan arseek arset sflush trimslots
    xcfgset xidmprecord xnack cluster|migration cluster|slot-stats cluster|syncslots
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim

    clusterscan client|capa client|import-source script|show
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots

    @array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk
    """.split()
)
"""From Redis 6.2 to 8.8 and Valkey 9.1."""


def is_foreign(target: str) -> bool:
    """`target` is a rule in lower case without its sign. Modules name their commands `prefix.name`."""
    command = target.partition("|")[0]
    return target in _NAMES or command in _NAMES or ("." in command and not target.startswith("@"))
