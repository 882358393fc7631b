"""The examples of the README and of docs/guides/cache.md run as they stand."""

import re
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest


@pytest.mark.parametrize("page", ["README.md", "docs/guides/cache.md"])
def test_example_runs(page, instance, prefix):
    (example,) = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[2] / page).read_text(), re.DOTALL)
    ann = {"name": "Ann"}
    db = SimpleNamespace(user=lambda _: ann, users=lambda ids: ids)
    names = {"__name__": "shop", "Decimal": Decimal, "db": db, "user": ann, "uid": 7, "ids": [7, 8], "render": str, "run": dict}
    # Not the own instance, which may be somebody's.
    exec(example.replace("Cache()", f"Cache({instance.url!r}, prefix={prefix!r})"), names)
    with names["cache"] as cache:
        assert cache.get_many(["user:7", "page"]) == {"user:7": ann}
        assert cache.stats()["loads"] >= 2
