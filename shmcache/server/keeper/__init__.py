"""The keeper: the instance's data on disk (docs/operations/persistence.md). It alone writes in the data folder: the append-only file and snapshots.

When it dies, its successor goes on where the append-only file ends; replies that wait for the disk wait for it.
"""

from .process import main as main
