"""A power cut while a compaction removes older files loses neither the data nor a manual snapshot."""

import random
from contextlib import closing

import pytest

from shmcache.persistence.recovery import load, restore_from
from shmcache.persistence.segments import segment_numbers
from shmcache.persistence.snapshots import Purpose, read_manifest, snapshot_numbers
from tests.persistence.test_retention import retire
from tests.support.disk_lives import Life, Shards, read_back
from tests.support.torn_disk import TornDisk, materialise


def write_and_save(life, purpose):
    """Returns the digests of the snapshot."""
    for _ in range(20):
        life.command("SET", f"key{life.rng.randrange(40)}", life.rng.randbytes(400))
        life.keeper.turn()
    life.save() if purpose == Purpose.BACKUP else life.grow()
    life.wait()
    return life.shards.digests(1)


@pytest.mark.slow
def test_a_cut_at_each_step_of_the_retention(tmp_path, monkeypatch):
    root, cut = tmp_path / "root", tmp_path / "cut"
    root.mkdir()
    monkeypatch.setattr("shmcache.server.keeper.pruning.Pruner._execute", lambda *_: 0)
    with closing(Life(root, 1, "always", 1)) as life:
        backup = write_and_save(life, Purpose.BACKUP)
        write_and_save(life, Purpose.COMPACTION)
        write_and_save(life, Purpose.COMPACTION)
        life.command("SET", "logged", 1)
        life.keeper.turn()
        latest = life.shards.digests(1)
    monkeypatch.undo()
    retire(recorded := TornDisk(root), root, 2)
    assert snapshot_numbers(root) == [1, 3]
    assert segment_numbers(root)[0] == read_manifest(root, 3).first_segment

    pick = random.Random(1)
    pictures = {tuple(disk.after_cut(pick).items()): at for at, disk in recorded.cuts() for _ in range(20)}
    for picture, at in pictures.items():
        materialise(dict(picture), cut)
        with closing(Shards(1)) as shards:
            read_back(cut, shards, TornDisk(cut))
            assert shards.digests(1) == latest, at
        # The manual snapshot has all of its AOF, or none.
        with closing(Shards(1)) as shards:
            load(restore_from(cut, read_manifest(cut, 1), None), 0, 1, shards.slots, shards.owners[0].apply)
            assert shards.digests(1) in (backup, latest), at
        retire(TornDisk(cut), cut, 2)
        assert (snapshot_numbers(cut), segment_numbers(cut)) == ([1, 3], segment_numbers(root)), at
