"""`shmcache verify` against a replica of an earlier release."""

import json
import shutil

import pytest
import typer

from cli.replication import verify
from tests.replication.pairs import primary, replica, wait_equal
from tests.support.releases import EARLY_RELEASES, release_python, served_by
from tests.support.shared_ids import FIXTURE, GROUPS, TYPES, keys_of
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.timeout(BUILD_S_MAX), pytest.mark.older_release]


@pytest.mark.parametrize("release", EARLY_RELEASES)
@pytest.mark.parametrize("workers", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_verify_names_the_collections_that_an_earlier_release_has_merged(tmp_path, capsys, release, workers):
    """With one worker it merges the collections that share an id. With three it keeps them apart."""
    with (
        primary(workers=1, data_dir=shutil.copytree(FIXTURE, tmp_path / "data"), aof="everysec") as new,
        replica(new, workers=workers, prefix=served_by(release_python(release))) as old,
    ):
        wait_equal(new, old)
        with pytest.raises(typer.Exit) as ended:
            verify(new.name, against=old.tcp, most=100, as_json=True)
    named = {difference["key"] for difference in json.loads(capsys.readouterr().out)["differences"]}
    assert ended.value.exit_code == (workers == 1)
    for keys in (keys_of(group, kind) for group in GROUPS for kind in TYPES):
        # Where the names of the subkeys are equal, one of the three collections still reads correctly.
        assert len(named.intersection(keys)) in ((2, 3) if workers == 1 else (0,))
