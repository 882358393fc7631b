"""Real starts in the test's process, on small regions and directories that are described by a few words.

The keys tell where data come from. Shared memory has `m` and `n`, one in each shard. Snapshot 1 has `a`,
snapshot 2 adds `b` and `c`, and the AOF adds `d`. The time of `until` lies between `b` and `c`.
"""

import contextlib
import os
import re
import secrets
import shutil
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import shmcache
from shmcache.config import load
from shmcache.errors import ConfigError, ShmcacheError
from shmcache.persistence.recovery import NOWHERE, time_text
from shmcache.persistence.snapshots import read_manifest
from shmcache.protocol.shm.persistence import PersistenceRegion, Row, Word
from shmcache.protocol.shm.replication import ReplicationRegion
from shmcache.server.common import exit_codes
from shmcache.server.common.shard_regions import open_regions, own
from shmcache.server.supervisor.plan import make_plan, worker_settings
from shmcache.server.supervisor.startup_data import data_source
from shmcache.server.worker.restore import begin_restoring, restore_shard
from tests.support.instance import remove_objects, running_instance, wait_until

PRIMARY = "tcp://127.0.0.1:1"
TOKEN = 0x1234
LOG = SimpleNamespace(**dict.fromkeys(("info", "warning", "error"), lambda *_, **__: None))
PROGRESS = SimpleNamespace(begin=lambda _: LOG.info)


def _next_ms():
    later = time.time_ns() // 1_000_000 + 2
    wait_until(lambda: time.time() * 1000 > later + 2)
    return later


def write_template(folder):
    """Fill a data directory by a real server. Returns the time of `until`."""
    with running_instance(data_dir=folder, aof="always", workers=1, snapshot_keep=5) as instance:
        with shmcache.connect(instance.url, timeout=60) as client:
            client.set("a", 1)
            client.save()
            client.set("b", 1)
            until_ms = _next_ms()
            client.set("c", 1)
            client.save()
            client.set("d", 1)
        assert instance.stop() == 0
    for path in folder.iterdir():
        if path.is_file():
            path.unlink()
    for number in (1, 2):
        _edit_manifest(folder, number, replication={"history": 7, "role": "primary", "epoch": 1})
    return until_ms


def _edit_manifest(folder, number, **changes):
    manifest = replace(read_manifest(folder, number), **changes)
    (folder / f"snapshots/{number:010}/manifest.json").write_bytes(manifest.dump())


def _overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


@contextlib.contextmanager
def _owner(settings):
    fds = open_regions(settings)
    try:
        with contextlib.closing(own(settings, fds, LOG)) as owner:
            yield owner
    finally:
        for fd in fds:
            os.close(fd)


class Scene:
    """One instance's regions and data directory."""

    def __init__(self, root, template, until_ms):
        self.name, self.template, self.until_ms = f"start-{secrets.token_hex(6)}", template, until_ms
        self.root, self.folder = root / self.name, root / self.name / "data"

    def regions(self, pattern="*"):
        return sorted(Path("/dev/shm").glob(f"shmcache.{self.name}.{pattern}"))

    def close(self):
        remove_objects(self.name)
        shutil.rmtree(self.root, ignore_errors=True)

    def arrange(self, memory, directory, options):
        self.close()
        self.folder.mkdir(parents=True)
        self._fill_directory(directory.split("+"))
        if memory != "-":
            self._fill_memory(memory.split("+"))
        words = {
            "cold": {"cold": True},
            "until": {"until": time_text(self.until_ms)},
            "early": {"until": "2020-01-01T00:00:00Z"},
            "restore": {"restore": f"file://{self.template}"},
            "badurl": {"restore": f"file://{self.template}/log"},
            "replica": {"replica_of": PRIMARY},
            "workers": {"workers": 1},
            "ephemeral": {"ephemeral": True},
            "-": {},
        }
        given = {} if directory == "-" else {"data_dir": str(self.folder), "aof": "always"}
        self._configure(given | {k: v for word in options.split("+") for k, v in words[word].items()})

    def _configure(self, given):
        sizes = {"name": self.name, "workers": 2, "memory": "16MB", "log_size": "256KB"}
        # Workers that share their memory wait for each other, but here they load in turn.
        self.config = load(sizes | given | {"fixed_shares": True}, environ={})
        self.plan = make_plan(self.config, {0}, self.root, -1, 1)

    def _fill_directory(self, words):
        folder = self.folder
        if words[0] not in ("-", "empty"):
            shutil.copytree(self.template, folder, dirs_exist_ok=True)
            (folder / "memory").write_text(f"{TOKEN:016x}")
        texts = {
            "other": ("memory", f"{TOKEN + 1:016x}"),
            "restored": ("memory", "restored"),
            "promoted": ("epoch", "3"),
            "upstream": ("upstream", f"{7:016x} {TOKEN:016x}"),
            "recovering": ("recovering", f"{self.until_ms} 2"),
            "corrupt": ("snapshots/0000000002/manifest.json", "?"),
            "badlibs": ("libraries", "?"),
            "fetching": ("fetching/plan.json", '{"url":"file:///x","until_ms":0,"sizes":{},"manifest":""}'),
        }
        for name, text in (texts[word] for word in words if word in texts):
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text)
        if "encrypted" in words:
            _edit_manifest(folder, 2, key="unknown")
        if "gap" in words:
            shutil.rmtree(folder / "snapshots/0000000002")
            _edit_manifest(folder, 1, first_segment=0)
        if "torn" in words:
            last = max(folder.glob("log/*.aof"))
            os.truncate(last, last.stat().st_size - 1)

    def _fill_memory(self, words):
        """`plain` ran without a data directory. All others have the token of the directory `own`."""
        self._configure({})
        for shard, key in enumerate("nm"):
            with _owner(worker_settings(self.config, self.plan, shard)) as owner:
                if "nokeys" not in words:
                    owner.command("SET", key, 1)
        if "plain" not in words:
            region = PersistenceRegion.take(self.name, 2)
            region.store(Word.TOKEN, TOKEN)
            region.store(Word.NEXT_TOKEN, TOKEN)
            region.store(Word.FILES_AT_STOP, "swapped" in words)
            region.store_row(0, Row.RESTORING, "loading" in words)
        if {"replica", "syncing", "newrelay"} & set(words):
            region = ReplicationRegion.take(self.name, 2)
            role = {"role": "replica", "configured": PRIMARY, "syncing": "syncing" in words}
            region.store_identity(replace(region.identity(), history=7, epoch=2, **role))
        for word, pattern in {"half": "1.*", "nolog": "1.log"}.items():
            for path in self.regions(pattern) if word in words else ():
                path.unlink()
        for word, name in {"newlog": "0.log", "newrelay": "replication", "newkeeper": "persistence"}.items():
            if word in words:
                _overwrite(self.regions(name)[0], 8, b"\x63")

    def prepare(self):
        return data_source.start_data(self.config, self.plan, LOG, PROGRESS)

    def start(self):
        """Start as the supervisor and its workers do. Returns the outcome, the regions and the files."""
        try:
            found = self.prepare()
        except ShmcacheError as error:
            code = exit_codes.BAD_CONFIG if isinstance(error, ConfigError) else exit_codes.START_FAILED
            text = re.sub(r"\S*(/\S+/|start-)\S*", "_", str(error))
            return f"exit {code} {' '.join(text.split()[:6])}", self._region_names(), self.file_names()
        blank = (worker_settings(self.config, self.plan, shard) for shard in range(self.plan.workers))
        keys, workers = "", [data_source.begin_worker(found, worker, self.config) for worker in blank]
        for worker in workers:
            begin_restoring(worker)
            with _owner(worker) as owner:
                restore_shard(owner, worker, self.plan.table.packed, LOG)
                keys += "".join(key for key in "abcdmn" if owner.command("GET", key))
        restore = workers[0].restore
        source = "warm" if found.warm else f"snapshot{restore.snapshot}" if restore else "empty"
        flags = {
            "partial": found.warm and not found.is_complete,
            "rewound": restore and restore.rewound_ms,
            "gap": found.has_gap,
            "relay": found.needs_relay,
            "readonly": workers[0].replica_of,
        } | self._stored_flags()
        words = [source, "".join(sorted(keys)) or "-", *filter(flags.get, flags)]
        return " ".join(words), self._region_names(), self.file_names()

    def _stored_flags(self):
        flags = {}
        with contextlib.suppress(ShmcacheError):
            identity = ReplicationRegion.open(self.name).identity()
            flags[f"{identity.role}@{identity.epoch}"] = True
            flags |= {"follows": identity.followed, "samehistory": identity.history == 7}
        with contextlib.suppress(ShmcacheError):
            region = PersistenceRegion.open(self.name)
            assert int((self.folder / "memory").read_text(), 16) == region.word(Word.TOKEN)
            flags["continues"] = region.word(Word.CONTINUES)
            flags["rebases"] = all(region.row(n, Row.BASE) == NOWHERE for n in range(self.plan.workers))
            flags["recovers"] = region.word(Word.RECOVERED_TO_MS)
        with contextlib.suppress(FileNotFoundError):
            flags["upstream"] = (self.folder / "memory").read_text() in (self.folder / "upstream").read_text()
        return flags

    def _region_names(self):
        return "".join(dict.fromkeys(path.name.split(".")[2][0] for path in self.regions())) or "-"

    def file_names(self):
        counts = {"snap": "snapshots/*", "aof": "log/*.aof", "torn": "log/*.torn1", "aside": "aside/*"}
        found = [f"{n}{name}" for name, glob in counts.items() if (n := len(list(self.folder.glob(glob))))]
        others = {path.name for path in self.folder.iterdir()} - {"snapshots", "log", "aside"}
        return " ".join(found + sorted(others)) or "-"
