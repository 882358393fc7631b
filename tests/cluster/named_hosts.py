"""A replica set in network namespaces. Its nodes listen on all interfaces and advertise DNS names."""

import contextlib

from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.hosts import hosts
from tests.support.replica_set import replica_set

WITH_HOSTS_FILE = ["unshare", "--mount", "--", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']


class NamedHosts:
    ETCD_HOST = 3
    SPARE_HOST = 4

    def __init__(self, nodes, wires, hosts_file):
        self.nodes, self.wires, self._file = nodes, wires, hosts_file
        self._numbers = {}

    def host_of(self, node):
        return self._numbers[node.options["advertise"]]

    def move(self, node, number):
        """A stopped node will start on this host, and its name resolves to that at once."""
        self._numbers[node.options["advertise"]] = number
        node.prefix = [
            *netns.command_prefix(self.wires[number].namespace),
            *WITH_HOSTS_FILE,
            str(self._file),
        ]
        lines = (f"{self.wires[host].address} {name}\n" for name, host in self._numbers.items())
        # In place and never empty, because running nodes have this file mounted.
        with open(self._file, "r+") as file:
            file.write("127.0.0.1 localhost\n" + "".join(lines))


@contextlib.contextmanager
def named_hosts(**options):
    options |= {"curve": "off", "etcd_plaintext": True, "listen": "tcp://0.0.0.0:7400"}
    with hosts(5) as wires:
        etcd_host = wires[NamedHosts.ETCD_HOST]
        with (
            etcd_cluster(hosts=[(etcd_host.address, netns.command_prefix(etcd_host.namespace))]) as etcd,
            replica_set(etcd, starts=False, **options) as nodes,
        ):
            (etcd.folder / "hosts").touch()
            place = NamedHosts(nodes, wires, etcd.folder / "hosts")
            for number, (name, node) in enumerate(nodes.nodes.items()):
                node.options["advertise"] = f"{name}.cache.test"
                place.move(node, number)
            with etcd_host.inside():
                etcd.wait_ready()
            nodes.start()
            yield place
