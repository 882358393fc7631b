"""The options of collections, as `options` declares the others."""

from pydantic import Field
from pydantic.config import JsonDict

from ..limits import COMPACT_BYTES_MAX, COMPACT_ENTRIES_MAX, HASH_COMPACT_ENTRIES
from .options import Group

_UNIT: JsonDict = {"unit": "bytes"}


class CollectionsConfig(Group):
    """Size limits of compact collections, which are stored as single values. \
The defaults also allow 2 KB of longer elements, except in lists, and sets of 512 integers."""

    hash_compact_entries: int = Field(
        default=HASH_COMPACT_ENTRIES, ge=0, le=COMPACT_ENTRIES_MAX, description="Maximum number of fields in a compact hash."
    )
    hash_compact_bytes: int = Field(
        default=64, ge=0, le=COMPACT_BYTES_MAX, description="Maximum size of a field or value in a compact hash.", json_schema_extra=_UNIT
    )
    list_compact_entries: int = Field(default=128, ge=0, le=COMPACT_ENTRIES_MAX, description="Maximum number of elements in a compact list.")
    list_compact_bytes: int = Field(default=64, ge=0, le=COMPACT_BYTES_MAX, description="Maximum size of an element in a compact list.", json_schema_extra=_UNIT)
    set_compact_entries: int = Field(default=128, ge=0, le=COMPACT_ENTRIES_MAX, description="Maximum number of members in a compact set.")
    set_compact_bytes: int = Field(default=64, ge=0, le=COMPACT_BYTES_MAX, description="Maximum size of a member in a compact set.", json_schema_extra=_UNIT)
    zset_compact_entries: int = Field(default=128, ge=0, le=COMPACT_ENTRIES_MAX, description="Maximum number of members in a compact sorted set.")
    zset_compact_bytes: int = Field(default=64, ge=0, le=COMPACT_BYTES_MAX, description="Maximum size of a member in a compact sorted set.", json_schema_extra=_UNIT)
    stream_node_entries: int = Field(
        default=100, ge=0, le=COMPACT_ENTRIES_MAX, description="Number of stream entries that trimming with `~` removes together."
    )
