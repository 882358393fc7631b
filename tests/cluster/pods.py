"""Runs a pod's own commands as a kubelet would: in its network, with its volumes and its user.

The image is this machine's file system, mounted read-only. There are no cgroups and no pid namespace.
"""

import contextlib
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from tests.support import netns

MOUNTS = """
mount --bind "$1" /etc/hosts
for directory in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $directory; done
mount -o remount,bind,ro /
echo mounted
exec cat
"""
HEALTH = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1], timeout=5)"


def pod_from(stateful_set, number):
    """As the StatefulSet controller makes it."""
    spec, name = stateful_set["spec"], f"{stateful_set['metadata']['name']}-{number}"
    claims = [claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])]
    volumes = [{"name": one, "persistentVolumeClaim": {"claimName": f"{one}-{name}"}} for one in claims]
    pod = spec["template"]["spec"] | {"hostname": name, "subdomain": spec["serviceName"]}
    pod["volumes"] = [*pod.get("volumes", []), *volumes]
    metadata = spec["template"]["metadata"] | {
        "name": name,
        "namespace": stateful_set["metadata"]["namespace"],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod}


class Pod:
    """`directory` has the file `hosts`, and gets the log. All volumes start empty."""

    def __init__(self, manifest, secrets, host, directory):
        self.name, self._spec, self._secrets = manifest["metadata"]["name"], manifest["spec"], secrets
        (self.container,) = self._spec["containers"]
        self._host, self._hosts_file, self._log = host, directory / "hosts", directory / f"{self.name}.log"
        self._user = self._spec["securityContext"]["runAsUser"]
        # As in packaging/Containerfile.
        self._variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "SHMCACHE_RUNTIME_DIR": "/dev/shm/shmcache-run",
            "XDG_STATE_HOME": "/var/lib",
        }
        self._cleanup = contextlib.ExitStack()

    def __enter__(self):
        with self._cleanup as cleanup:
            private = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", MOUNTS, "sh"]
            command = [*netns.command_prefix(self._host.namespace), *private, self._hosts_file]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            self._sandbox = cleanup.enter_context(subprocess.Popen(command, **pipes))
            assert self._sandbox.stdout.readline() == b"mounted\n"
            if self.execute("python", "-c", "import shmcache").returncode:
                # The clone or its Python is in a private directory.
                self._user = 0
            self._mount_volumes()
            for container in self._spec.get("initContainers", []):
                done = self.execute(*container["command"])
                assert done.returncode == 0, done
            words = map(self._expanded, [*self.container["command"], *self.container["args"]])
            with open(self._log, "ab") as log:
                self.process = subprocess.Popen(
                    self._inside(*words), env=self._variables, stdout=log, stderr=log
                )
            cleanup.enter_context(self.process)
            cleanup.callback(self.process.kill)
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, kind, *_):
        self._cleanup.close()
        if kind is not None:
            print(f"--- pod {self.name}", *self._log.read_text().splitlines()[-30:], sep="\n")

    def _expanded(self, word):
        assert [variable["name"] for variable in self.container["env"]] == ["POD_NAME"]
        return re.sub(r"\$\$|\$\(POD_NAME\)", lambda found: "$" if found[0] == "$$" else self.name, word)

    def _inside(self, *words, is_root=False):
        user = [] if is_root else [f"--setuid={self._user}", f"--setgid={self._user}"]
        return ["nsenter", f"--target={self._sandbox.pid}", "--net", "--mount", *user, "--", *words]

    def _as_root(self, script, *arguments, content=b""):
        command = self._inside("sh", "-ec", script, "sh", *map(str, arguments), is_root=True)
        subprocess.run(command, input=content, check=True)

    def _mount_volumes(self):
        containers = [*self._spec.get("initContainers", []), self.container]
        paths = {mount["name"]: mount["mountPath"] for one in containers for mount in one["volumeMounts"]}
        for volume in self._spec["volumes"]:
            size = volume.get("emptyDir", {}).get("sizeLimit", "1024Mi").removesuffix("i")
            options = f"size={size},gid={self._user},mode=2777"
            self._as_root('mkdir -p "$1"; mount -t tmpfs -o "$2" tmpfs "$1"', paths[volume["name"]], options)
            if secret := volume.get("secret"):
                self.add_files(
                    paths[volume["name"]], self._secrets[secret["secretName"]], secret["defaultMode"]
                )

    def add_files(self, directory, files, mode, *, is_own=False):
        owner = f"{self._user if is_own else 0}:{self._user}"
        for name, content in files.items():
            script = 'mkdir -p "$1"; cat > "$1/$2"; chown "$3" "$1/$2"; chmod "$4" "$1/$2"'
            self._as_root(script, directory, name, owner, f"{mode:o}", content=content)

    def execute(self, *words):
        command = self._inside(*words)
        return subprocess.run(command, env=self._variables, capture_output=True, text=True, check=False)

    def probe(self, kind):
        """Each probe starts an interpreter, so a failed one pauses before its caller asks again."""
        if not (is_passed := self._passes(kind)):
            time.sleep(1)
        return is_passed

    def _passes(self, kind):
        probe = self.container[kind]
        if get := probe.get("httpGet"):
            url = f"http://{self._host.address}:{get['port']}{get['path']}"
            return self.execute("python", "-c", HEALTH, url).returncode == 0
        assert self.process.poll() is None, f"{self.name} has ended"
        return self.execute(*probe["exec"]["command"]).returncode == 0

    def terminate(self):
        """Returns the exit code. The volumes are deleted."""
        self.process.terminate()
        code = self.process.wait(self._spec["terminationGracePeriodSeconds"])
        self._cleanup.close()
        return code
