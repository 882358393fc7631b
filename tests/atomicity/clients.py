"""The oracle's connections. They return an error reply as `Error`, and raise `Refused` if unavailable."""

import socket
from typing import NamedTuple

import hiredis

import shmcache
from shmcache.errors import ResponseError, ShmcacheError

TIMEOUT_S = 30
"""Long, so that no write runs after its writer has moved on."""
REFUSALS = {"LOADING", "MASTERDOWN", "OUTCOMEUNKNOWN", "TIMEOUT", "TRYAGAIN", "UNAVAILABLE"}


class Refused(Exception):
    """A typed error in place of a result, which the promise allows."""


class Error(NamedTuple):
    """An error reply that depends on the data, such as WRONGTYPE."""

    code: str


def words(command):
    return command.split() if isinstance(command, str) else command


def _checked(reply):
    if not isinstance(reply, Exception):
        return reply
    if isinstance(reply, ShmcacheError) and not isinstance(reply, ResponseError):
        raise Refused(type(reply).__name__)
    code = reply.code if isinstance(reply, ResponseError) else str(reply).split()[0]
    if code in REFUSALS:
        raise Refused(code)
    return Error(code)


def pack(commands, is_transaction=False):
    """A request for `Port.send`, and its number of replies."""
    commands = [["MULTI"], *commands, ["EXEC"]] if is_transaction else commands
    return b"".join(hiredis.pack_command(tuple(words(command))) for command in commands), len(commands)


class Port:
    """A client of the Redis port that never repeats a command."""

    def __init__(self, port):
        self._port, self._socket = port, None

    def send(self, request, count):
        try:
            if self._socket is None:
                self._socket = socket.create_connection(("127.0.0.1", self._port), TIMEOUT_S)
                self._reader = hiredis.Reader(notEnoughData=...)
            self._socket.sendall(request)
            replies = []
            while len(replies) < count:
                if (reply := self._reader.gets()) is not ...:
                    replies.append(reply)
                elif data := self._socket.recv(1 << 16):
                    self._reader.feed(data)
                else:
                    raise ConnectionResetError
        except OSError as error:
            self.close()
            raise Refused(type(error).__name__) from None
        return [_checked(reply) for reply in replies]

    def pipeline(self, commands):
        return self.send(*pack(commands))

    def transaction(self, commands):
        replies = self.send(*pack(commands, True))[-1]
        return [_checked(reply) for reply in replies] if isinstance(replies, list) else replies

    def call(self, command):
        return self.pipeline([command])[0]

    def close(self):
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class Python:
    """shmcache's own client, with the methods of `Port`."""

    def __init__(self, url):
        self._client = shmcache.connect(url, timeout=2)
        self.close = self._client.close

    def pipeline(self, commands, is_transaction=False):
        pipeline = self._client.pipeline(is_transaction)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            return [_checked(reply) for reply in pipeline.execute(raise_on_error=False)]
        except ShmcacheError as error:
            return [_checked(error)] * len(commands)

    def transaction(self, commands):
        return self.pipeline(commands, True)

    def call(self, command):
        try:
            return self._client.execute_command(*command)
        except ShmcacheError as error:
            return _checked(error)
