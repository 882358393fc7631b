"""Hit ratios at other sizes, from the counts of the shards' models. No I/O."""

from typing import Any, NamedTuple

from .._engine import MODEL_PERCENTS, ShardModel


class Counts(NamedTuple):
    """See `ShardModel.counts`."""

    keys: int
    misses: int
    assumed_misses: int
    assumed_hits: int


def counts_at(models: list[ShardModel], percent: int) -> Counts:
    """Of all shards."""
    rows = [model.counts()[MODEL_PERCENTS.index(percent)] for model in models]
    return Counts(*map(sum, zip(*rows, strict=True)))


def model_error(models: list[ShardModel], reads: int) -> float:
    """By how much the model's hit ratio at the present size is above the real one, for the same keys."""
    return (sum(model.real_misses for model in models) - counts_at(models, 100).misses) / reads


def points(models: list[ShardModel], reads: int, misses: int, lead: float = 0.0) -> list[dict[str, Any]]:
    """The curve through the measured point: `misses` of `reads`, of all keys.

    Only differences between the sizes come from the sample, so it does not matter which hot keys it has. `low` and
    `high` differ where a cache was not warm: a larger one may have had the unknown keys, a smaller one may not.

    `lead` is how far the policy's hit ratio is above LRU's. At other sizes it is not known, so the range allows for it
    to grow or shrink in proportion to the memory.
    """
    present = counts_at(models, 100).misses

    def hit_ratio(modelled: int) -> float:
        scaled = misses * modelled / present if modelled < present else misses + modelled - present
        return max(0.0, 1 - scaled / reads)

    rows = []
    for percent in MODEL_PERCENTS:
        _, modelled, assumed_misses, assumed_hits = counts_at(models, percent)
        most = modelled + (percent < 100) * assumed_hits
        least = modelled - (percent > 100) * assumed_misses
        low, high = hit_ratio(most), hit_ratio(least)
        if lead:
            doubt, measured = lead * abs(percent / 100 - 1), hit_ratio(present)
            low = max(low - doubt, min(low, measured) if percent > 100 else 0.0)
            high = min(high + doubt, max(high, measured) if percent < 100 else 1.0)
        rows.append({"percent": percent, "hit_ratio": hit_ratio(modelled), "low": low, "high": high})
    return rows
