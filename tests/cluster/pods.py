"""Runs a pod's own commands as a kubelet would: in its network, with its volumes and its user.

The image is this machine's file system, mounted read-only. There are no cgroups and no pid namespace.
"""

import base64
import contextlib
import http.client
import os
import re
import shlex
import signal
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
    """`directory` has the file `hosts`, and gets the log and the claims. `secrets`: the objects, by name."""

    def __init__(self, manifest, secrets, host, directory):
        self.name, self._spec, self._secrets = manifest["metadata"]["name"], manifest["spec"], secrets
        (self.container,) = self._spec["containers"]
        self._host, self._hosts_file, self._log = host, directory / "hosts", directory / f"{self.name}.log"
        self._directory = directory
        self._user = self._spec["securityContext"]["runAsUser"]
        # As in packaging/Containerfile.
        self._variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "SHMCACHE_RUNTIME_DIR": "/dev/shm/shmcache-run",
            "XDG_STATE_HOME": "/var/lib",
        }
        self._variables["ETCD_UNSAFE_NO_FSYNC"] = "true"
        for source in self.container.get("envFrom", ()):
            files = self._files(source["secretRef"]["name"])
            self._variables |= {name: content.decode() for name, content in files.items()}
        for container in (*self._spec["initContainers"], self.container):
            for variable in container.get("env", ()):
                assert (
                    "value" in variable or variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
                )
                self._variables[variable["name"]] = self._expanded(variable.get("value", self.name))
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
            # Only the file `hosts` answers, and at once.
            self._as_root("echo 'hosts: files' > /run/names; mount --bind /run/names /etc/nsswitch.conf")
            *first, last = (
                shlex.join(map(self._expanded, [*container["command"], *container.get("args", ())]))
                for container in (*self._spec["initContainers"], self.container)
            )
            words = "sh", "-ec", "\n".join([*first, f"exec {last}"])
            with open(self._log, "ab") as log:
                self.process = subprocess.Popen(
                    self._inside(*words), env=self._variables, stdout=log, stderr=log, start_new_session=True
                )
            cleanup.enter_context(self.process)
            cleanup.callback(self._kill)
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, kind, *_):
        self._cleanup.close()
        if kind is not None:
            print(f"--- pod {self.name}", *self.log().splitlines()[-30:], sep="\n")

    def _kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)

    def log(self):
        return self._log.read_text()

    def _files(self, secret):
        return {name: base64.b64decode(content) for name, content in self._secrets[secret]["data"].items()}

    def _expanded(self, word):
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
            if claim := volume.get("persistentVolumeClaim"):
                kept = self._directory / claim["claimName"]
                kept.mkdir(exist_ok=True)
                os.chown(kept, self._user, self._user)
                script = 'mkdir -p "$2"; mount --bind "$1" "$2"; mount -o remount,bind,rw "$2"'
                self._as_root(script, kept, paths[volume["name"]])
                continue
            size = volume.get("emptyDir", {}).get("sizeLimit", "1024Mi").removesuffix("i")
            options = f"size={size},gid={self._user},mode=2777"
            self._as_root('mkdir -p "$1"; mount -t tmpfs -o "$2" tmpfs "$1"', paths[volume["name"]], options)
            if secret := volume.get("secret"):
                self.add_files(
                    paths[volume["name"]], self._files(secret["secretName"]), secret["defaultMode"]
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
        assert self.process.poll() is None, f"{self.name} has ended"
        if get := probe.get("httpGet"):
            with self._host.inside(), contextlib.suppress(OSError, http.client.HTTPException):
                with contextlib.closing(
                    http.client.HTTPConnection(self._host.address, get["port"], 5)
                ) as link:
                    link.request("GET", get["path"])
                    return link.getresponse().status == 200
            return False
        return self.execute(*probe["exec"]["command"]).returncode == 0

    def terminate(self):
        """Returns the exit code. Only the claims stay."""
        self.process.terminate()
        code = self.process.wait(self._spec["terminationGracePeriodSeconds"])
        self._cleanup.close()
        return code
