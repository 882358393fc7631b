"""Examples of docs/guides/client.md run as they stand."""

import re
from pathlib import Path
from typing import Any

from tests.support.instance import running_instance


def test_examples_run() -> None:
    page = (Path(__file__).parents[2] / "docs/guides/client.md").read_text()
    examples = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    assert len(examples) > 2
    with running_instance(workers=2, memory="64MB") as running:
        names: dict[str, Any] = {}
        for example in examples:
            # Not the instance `default`, which may be somebody's.
            exec(example.replace("connect()", f"connect({running.url!r})"), names)
        with names["cache"] as cache:
            assert cache.get("k") == b"new"
            assert cache.mget("stock", "sold", "visits") == [b"-2", b"1", b"1"]
            assert cache.config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lfu"}
