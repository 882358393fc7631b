"""A waiting pod is ready only if DNS says that a later pod does not exist, not if a lookup fails."""

import contextlib
import subprocess
import sys

import pytest

from tests.support.dns import NameServer
from tests.support.hosts import hosts

PODS = [f"shop-s0-{number}.shop-s0.web.svc" for number in range(3)]
RESOLVER = "nameserver 127.0.0.1\nsearch web.svc.k8s.test svc.k8s.test k8s.test\noptions ndots:5 timeout:30\n"
AS_IN_A_POD = """
mount --bind "$0/resolv.conf" /etc/resolv.conf
mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf
exec "$@"
"""
PROGRAM = """
import sys
from shmcache.cli.cluster.kubernetes.pods import missing_successor
print(missing_successor(sys.argv[1:]))
"""


@pytest.mark.slow
def test_a_failed_lookup_is_not_a_missing_pod(tmp_path):
    (tmp_path / "resolv.conf").write_text(RESOLVER)
    (tmp_path / "nsswitch.conf").write_text("hosts: files dns\n")
    names = [f"{pod}.k8s.test" for pod in PODS]
    addresses = dict.fromkeys(names, "10.77.0.1")
    with hosts(2) as (host, _), contextlib.ExitStack() as stack:
        with host.inside():
            server = NameServer("127.0.0.1", addresses)
        stack.callback(server.close)

        def missing():
            private = "unshare", "--mount", "--", "sh", "-ec", AS_IN_A_POD, str(tmp_path)
            words = "env", "POD_NAME=shop-s0-0", sys.executable, "-c", PROGRAM, *PODS
            process = host.run(*private, *words, stdout=subprocess.PIPE, text=True)
            found = process.communicate()[0]
            assert process.returncode == 0
            return found.strip()

        server.failing = {names[2]}
        assert missing() == ""
        # The cluster's DNS may have no server for the names that the resolver tries outside its domain.
        server.failing = {PODS[2]}
        del addresses[names[2]]
        assert missing() == "shop-s0-2"
        del addresses[names[0]]
        assert missing() == ""
