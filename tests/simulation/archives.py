"""Whose data an archive restores, while hosts are replaced or renamed, and staging instances read it.

Each node with an archive runs the real `Archiver`, without its threads. Promises:

archive    A restore gives every key that production had when it last uploaded, and none of staging's.
refusal    Production's uploads work again, without an operator, within `TAKEOVER_MS`. Staging's fail,
           also if it has a block-level clone of production's disk, and while production reboots.
versions   The passing of time rewrites no object.
"""

import shutil
import threading
from types import SimpleNamespace

from shmcache.persistence import archiving, birth
from shmcache.persistence.archive import Archive
from shmcache.persistence.segments import segment_numbers
from shmcache.persistence.snapshots import snapshot_numbers
from shmcache.protocol.shm.persistence import Word
from tests.simulation.deployment import Deployment, told

STEPS = tuple("backup backup backup reboot restart replace replace rename staging staging clone idle".split())
CHECK_S = 10
TAKEOVER_MS = 40_000


class Archives(Deployment):
    def __init__(self, seed):
        super().__init__(seed)
        self.url, self.archivers = f"file://{self.root}/archive", {}
        idle = SimpleNamespace(start=lambda: None, join=lambda _: None)
        self.patch(archiving, threading=SimpleNamespace(**vars(threading) | {"Thread": lambda **_: idle}))
        put, self.rewritten = Archive.put, set()

        def note_put(archive, name, data):
            self.rewritten |= {name} & {*archive.list()}
            put(archive, name, data)

        self.patch(Archive, put=note_put)

    def upload(self, name):
        """Returns the error."""
        node = self.nodes[name]
        self.enter(node.host)
        folder, instance = node.host.data_dir, node.arguments["name"]
        if node not in self.archivers:
            options = {"keep": 3, "verify": False, "log": node, "instance": instance, "check_s": CHECK_S}
            run = node.keeper.real.storage.region.word(Word.LINEAGE)
            self.archivers[node] = archiving.Archiver(folder, self.url, run=run, **options)
        # There is no AOF, so each segment has ended.
        wanted = archiving.Wanted(tuple(segment_numbers(folder)), tuple(snapshot_numbers(folder)))
        try:
            if self.archivers[node]._carry_out(wanted) is False:
                return "waits"
        except archiving.ArchiveError as error:
            self.archivers[node]._archive = None
            return str(error)
        return ""

    @told
    def idle(self, ms):
        for _ in range(0, ms, CHECK_S * 1000):
            self.t += CHECK_S * 1000
            errors = {name: self.upload(name) for name in self.nodes}
        return errors

    def stop(self, name):
        if archiver := self.archivers.get(self.nodes[name]):
            self.enter(self.nodes[name].host)
            archiver._ownership.leave()
        super().stop(name)

    @told
    def clone(self, name, to, instance):
        """As a snapshot of the volume does, it keeps the files' metadata."""
        original, host = self.nodes[name], self._add_host(to, "drill")
        shutil.copytree(original.host.data_dir, host.data_dir)
        birth_ns, born_ns = birth.birth_ns, birth.birth_ns(original.host.data_dir)
        self.patch(birth, birth_ns=lambda folder: born_ns if folder == host.data_dir else birth_ns(folder))
        self._serve(to, host, original.storage, original.arguments | {"name": instance})

    def fetch(self, name, instance, family):
        self.add(name, "", "snapshots", instance=instance, restore=self.url, family=family)


class Operator:
    def __init__(self, world):
        self.world, self.choice, self.keys = world, world.random.choice, set()
        self.instance = "default"

    def save(self, name):
        world = self.world
        world.wait(lambda: name in world.writers())
        world.write(name, 2)
        world.succeeds(world.save(name))
        return world.nodes[name].keys()

    def backup(self):
        keys = self.save("a")
        if error := self.world.upload("a") and self.world.idle(TAKEOVER_MS)["a"]:
            self.world.oracle.find("refusal: production cannot upload", error)
        self.keys = keys

    def idle(self):
        self.world.idle(10_000)
        self.world.rewritten.clear()
        self.world.idle(self.choice((10_000, 300_000)))
        if self.world.rewritten:
            self.world.oracle.find("versions: an object is rewritten", str(self.world.rewritten))

    def reboot(self):
        """It may take longer than a takeover."""
        world = self.world
        self.choice((world.stop, world.kill))("a")
        world.power_off("a")
        if "s" in world.nodes:
            self.refuse_staging()
        world.start("a")
        self.backup()

    def restart(self):
        self.choice((self.world.stop, self.world.kill))("a")
        self.world.start("a")
        self.backup()

    def replace(self):
        self.world.retire("a")
        self.world.fetch("a", self.instance, "production")
        self.check("a")
        self.backup()

    def rename(self):
        self.world.stop("a")
        self.world.power_off("a")
        self.instance += "x"
        self.world.down["a"].arguments["name"] = self.instance
        self.world.start("a")
        self.backup()

    def staging(self, *, is_clone=False):
        world, instance = self.world, self.choice((self.instance, "staging"))
        if "s" in world.nodes:
            world.retire("s")
        if is_clone:
            world.clone("a", "s", instance)
        else:
            world.fetch("s", instance, "drill")
            self.check("s")
        self.save("s")
        world.upload("s")
        self.refuse_staging()
        if self.choice((False, True)):
            world.reboot("s")

    def clone(self):
        self.staging(is_clone=True)

    def refuse_staging(self):
        if self.world.idle(TAKEOVER_MS)["s"] in ("", "waits"):
            self.world.oracle.find("refusal: staging's uploads do not fail", "")

    def check(self, name):
        keys = self.world.nodes[name].keys()
        families = {self.world.oracle.writes[key].family for key in keys}
        if not self.keys <= keys or families != {"production"}:
            self.world.oracle.find("archive: a restore gives other data", f"{sorted(keys ^ self.keys)}")

    def act(self, steps):
        world = self.world
        world.add("a", "", "snapshots")
        self.backup()
        for step in world.random.choices(steps, k=world.random.randint(3, 6)):
            getattr(self, step)()
        self.backup()
        world.fetch("r", "check", "drill")
        self.check("r")


def act(seed, steps):
    world = Archives(seed)
    return world, lambda: Operator(world).act(steps or STEPS)
