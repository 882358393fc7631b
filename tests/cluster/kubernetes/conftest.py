"""`generate(*words, values=TEXT)` runs `cluster manifests` for the cluster `shop`."""

import pytest

from tests.support.words import in_process


@pytest.fixture
def generate(capsys, tmp_path):
    common = "--cluster", "shop", "--image", "example.test/shmcache:1", "--keys", tmp_path / "keys"

    def run(*words, values=None):
        if values is not None:
            (tmp_path / "values.yaml").write_bytes(values.encode() if isinstance(values, str) else values)
            words += "--values", tmp_path / "values.yaml"
        return in_process(capsys, "cluster", "manifests", *common, *words)

    return run
