"""What the tests of a cluster's Redis port share."""

import contextlib
import re
import socket
import ssl

from tests.resp.replies import read_reply
from tests.resp.test_tls import Authority
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, memory_of, request_failover

RESP = {"resp": "127.0.0.1:0"}


def tls_options(folder):
    """For a data port with TLS. The CA's certificate is `authority.pem` in the folder."""
    cert, key = Authority(folder, "authority").issue("server")
    return {"resp_tls": "127.0.0.1:0", "resp_tls_cert": cert, "resp_tls_key": key}


def port_of(node, kind="RESP", *, tls=False):
    """`kind`: RESP or Sentinel."""
    return int(re.search(rf"{kind}{' with TLS' * tls} at \S+:(\d+),", node.ready_line)[1])


class Raw(contextlib.AbstractContextManager):
    """A connection that neither retries nor interprets replies."""

    def __init__(self, port, *first, tls=False):
        self.socket = socket.create_connection(("127.0.0.1", port), SETTLE_S)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self.socket = context.wrap_socket(self.socket)
        for command in first:
            assert not str(self.ask(command)).startswith("-")

    def __exit__(self, *_):
        self.socket.close()

    def send(self, *commands):
        lines = []
        for words in map(str.split, commands):
            lines += [f"*{len(words)}", *(f"${len(word)}\r\n{word}" for word in words)]
        self.socket.sendall("\r\n".join([*lines, ""]).encode())

    def read(self, count):
        data = bytearray()
        while len(data) < count:
            if not (part := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += part
        return bytes(data)

    def reply(self):
        """None if the server has closed the connection."""
        try:
            return read_reply(self)
        except ConnectionResetError:
            return None

    def ask(self, command):
        self.send(command)
        return self.reply()

    def info(self, section):
        lines = self.ask(f"INFO {section}").decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def wait_blocked(self, count):
        wait_until(lambda: self.info("clients")["blocked_clients"] == str(count), SETTLE_S, "blocked clients")


def fields(reply):
    return {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


def settle(nodes):
    """`ReplicaSet.settle`, and every node knows the Redis port of every other."""

    def knows_all(node):
        return sum(bool(other.resp) for other in memory_of(node).members()) == len(nodes.nodes)

    wait_until(lambda: all(map(knows_all, nodes.running())), SETTLE_S, "the registrations")
    return nodes.settle()


def fail_over(nodes):
    """A planned failover; the nodes in their new roles."""
    primary = nodes.settle()[0]
    request_failover(primary)
    nodes.primary(other_than=primary)
    return nodes.settle()
