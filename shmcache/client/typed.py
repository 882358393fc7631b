"""The base classes of clients and pipelines. Only `typed.pyi`, which type checkers read, adds to them."""

from .core import ClientCore
from .pipeline import PipelineCore

# Subscripts, such as `SyncCommands[Data]`, are ClientCore's `__class_getitem__`.
SyncCommands = AsyncCommands = ClientCore
QueuedCommands = PipelineCore
