"""A replica set in network namespaces. Its nodes listen on all interfaces and advertise DNS names."""

import contextlib
import subprocess

from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.hosts import hosts
from tests.support.replica_set import replica_set

WITH_HOSTS_FILE = ["unshare", "--mount", "--", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']


@contextlib.contextmanager
def resolving(hosts_file):
    """Yields a function that gives the command prefix for a host whose /etc/hosts is this file.

    Unlike WITH_HOSTS_FILE, it lets preloaded.py fork the command. A new interpreter starts in `/`.
    """
    command = [*WITH_HOSTS_FILE, str(hosts_file), "sh", "-c", "echo mounted; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"mounted\n"

        def prefix_of(host):
            *words, end = netns.command_prefix(host.namespace)
            return [*words, f"--mount=/proc/{holder.pid}/ns/mnt", end]

        yield prefix_of


class NamedHosts:
    ETCD_HOST = 3
    SPARE_HOST = 4

    def __init__(self, nodes, wires, hosts_file, prefix_of):
        self.nodes, self.wires, self._file = nodes, wires, hosts_file
        self._numbers, self._prefix_of = {}, prefix_of

    def host_of(self, node):
        return self._numbers[node.options["advertise"]]

    def move(self, node, number):
        """A stopped node will start on this host, and its name resolves to that at once."""
        self._numbers[node.options["advertise"]] = number
        node.prefix = self._prefix_of(self.wires[number])
        lines = (f"{self.wires[host].address} {name}\n" for name, host in self._numbers.items())
        # In place and never empty, because running nodes have this file mounted.
        with open(self._file, "r+") as file:
            file.write("127.0.0.1 localhost\n" + "".join(lines))


@contextlib.contextmanager
def named_hosts(**options):
    options |= {"curve": "off", "etcd_plaintext": True, "listen": "tcp://0.0.0.0:7400"}
    with hosts(5) as wires:
        etcd_host = wires[NamedHosts.ETCD_HOST]
        member = etcd_host.address, netns.command_prefix(etcd_host.namespace)
        with etcd_cluster(hosts=[member]) as etcd, contextlib.ExitStack() as stack:
            (etcd.folder / "hosts").touch()
            prefix_of = stack.enter_context(resolving(etcd.folder / "hosts"))
            nodes = stack.enter_context(replica_set(etcd, starts=False, **options))
            place = NamedHosts(nodes, wires, etcd.folder / "hosts", prefix_of)
            for number, (name, node) in enumerate(nodes.nodes.items()):
                node.options["advertise"] = f"{name}.cache.test"
                place.move(node, number)
            with etcd_host.inside():
                etcd.wait_ready()
            nodes.start()
            yield place
