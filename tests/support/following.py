"""An import that follows a real Redis, the sources that it can have, and clients that write to them."""

import contextlib
import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support import command_forms, preloaded
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.real_redis import real_redis
from tests.support.words import environment

WAIT_S = 60
SLOTS = 16384


class Import:
    """`shmcache import WORDS... --json` as a process."""

    def __init__(self, folder, words, variables):
        self._out, self._err = Path(folder, "out"), Path(folder, "err")
        command = [sys.executable, "-m", "shmcache.cli", "import", *map(str, words), "--json"]
        with self._out.open("wb") as out, self._err.open("wb") as err:
            self.process = preloaded.Popen(
                command, stdin=subprocess.PIPE, stdout=out, stderr=err, env=environment(**variables)
            )
        self._seen = 0

    @property
    def messages(self):
        return self._err.read_text()

    def _until(self, find, what):
        def check():
            has_ended = self.process.poll() is not None
            found = find()
            assert found or not has_ended, f"exit code {self.process.returncode} before {what}"
            return found

        return wait_until(check, WAIT_S, what)

    def phase(self, name):
        """Waits for the next line with this phase."""

        def find():
            for line in self._out.read_text().split("\n")[self._seen : -1]:
                self._seen += 1
                if (found := json.loads(line))["phase"] == name:
                    return found
            return None

        return self._until(find, f"the phase {name}")

    def says(self, text, times=1):
        self._until(lambda: self.messages.count(text) >= times, repr(text))

    def ends(self, code, *texts):
        assert self.process.wait(WAIT_S) == code
        assert "Traceback" not in self.messages
        assert not [text for text in texts if text not in self.messages]

    def answer(self, text):
        self.process.stdin.write(f"{text}\n".encode())
        self.process.stdin.flush()

    def confirm(self):
        self.answer("yes")
        done = self.phase("done")
        self.ends(0)
        return done

    def interrupt(self):
        self.process.send_signal(signal.SIGINT)
        self.ends(130)


@contextlib.contextmanager
def importing(*words, **variables):
    with tempfile.TemporaryDirectory() as folder:
        running = Import(folder, words, variables)
        try:
            yield running
        finally:
            running.process.kill()
            running.process.wait()
            with contextlib.suppress(BrokenPipeError):
                running.process.stdin.close()
            print(running.messages)


def address(server):
    return f"redis://127.0.0.1:{server.port}"


@contextlib.contextmanager
def source_server(program, *words, **options):
    """It begins a full sync at once."""
    with (
        tempfile.TemporaryDirectory() as folder,
        real_redis(program, *words, "--dir", folder, "--repl-diskless-sync-delay", "0", **options) as server,
    ):
        yield server


def is_paused(source):
    with redis.Redis(port=source.port, socket_timeout=WAIT_S, retry=None) as client:
        probe = client.connection_pool.get_connection()
        probe.send_command("PUBLISH", "probe", "")
        # The reply on a second connection tells a paused server from a slow one.
        client.ping()
        if not probe.can_read(0.3):
            return True
        probe.read_response()
    return False


def await_replica(replica):
    wait_until(lambda: replica.client.info("replication").get("master_link_status") == "up", WAIT_S)


@contextlib.contextmanager
def sentinel_set(program, *lines, words=(), password=""):
    """A Sentinel, the primary that it monitors as `main`, and a replica. `lines` configure the Sentinel."""
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(source_server(program, *words))
        replica = stack.enter_context(
            source_server(program, *words, "--replicaof", "127.0.0.1", str(primary.port))
        )
        await_replica(replica)
        folder, port = stack.enter_context(tempfile.TemporaryDirectory()), free_port()
        settings = [
            f"port {port}",
            "bind 127.0.0.1",
            f"dir {folder}",
            f"sentinel monitor main 127.0.0.1 {primary.port} 1",
        ]
        settings += [f'requirepass "{password}"', "sentinel failover-timeout main 3000", *lines]
        (file := Path(folder, "sentinel.conf")).write_text("\n".join(settings) + "\n")
        process = stack.enter_context(
            subprocess.Popen([program, file, "--sentinel"], stdout=subprocess.DEVNULL)
        )
        stack.callback(process.kill)
        sentinel = stack.enter_context(redis.Redis(port=port, password=password or None))

        def knows_replica():
            with contextlib.suppress(redis.ConnectionError):
                return any(one.get("master-link-status") == "ok" for one in sentinel.sentinel_slaves("main"))

        wait_until(knows_replica, WAIT_S, "the Sentinel")
        yield port, sentinel, primary, replica


def cluster_call(node, *words):
    return node.client.execute_command("CLUSTER", *words)


@contextlib.contextmanager
def redis_cluster(program, primaries, *words, replicas=0, password=""):
    """The nodes. Each primary has an equal range of slots, and the replicas follow the first one."""
    with contextlib.ExitStack() as stack:
        nodes, buses = [], [free_port() for _ in range(primaries + replicas)]
        for number, bus in enumerate(buses):
            options = ("--cluster-enabled", "yes", "--cluster-port", str(bus), *words)
            nodes.append(stack.enter_context(source_server(program, *options, password=password)))
            if number < primaries:
                first, end = (SLOTS * at // primaries for at in (number, number + 1))
                cluster_call(nodes[-1], "ADDSLOTSRANGE", first, end - 1)
                cluster_call(nodes[-1], "SET-CONFIG-EPOCH", number + 1)
            for node in nodes[:-1]:
                cluster_call(node, "MEET", "127.0.0.1", nodes[-1].port, bus)
        wait_until(lambda: all(b"cluster_state:ok" in cluster_call(node, "INFO") for node in nodes), WAIT_S)
        for node in nodes[primaries:]:
            cluster_call(node, "REPLICATE", cluster_call(nodes[0], "MYID"))
            await_replica(node)

        def know_replicas():
            # A primary votes only for a node that it knows as a replica.
            return all(cluster_call(node, "NODES").count(b"slave") == replicas for node in nodes)

        wait_until(know_replicas, WAIT_S)
        yield nodes


SCRIPT = """
redis.call('rpush', KEYS[1], redis.call('time')[2])
redis.call('ltrim', KEYS[1], -50, -1)
redis.call('spop', KEYS[2])
"""
MORE_FORMS = """
INCRBYFLOAT float 0.1
SET brief 1 PX 5
INCR brief
PERSIST brief
XADD jobs MAXLEN ~ 200 * f v
XGROUP CREATE jobs workers 0 MKSTREAM
XREADGROUP GROUP workers first COUNT 2 STREAMS jobs >
XAUTOCLAIM jobs workers first 0 0 COUNT 1
HSET fields a 1 b 2 c 3
HPEXPIRE fields 5 FIELDS 1 a
HPERSIST fields FIELDS 1 a
HEXPIRE fields 9000 FIELDS 1 b
HSETEX fields EX 9000 FIELDS 1 d 4
HSETEX fields FIELDS 1 e 5 EX 9000
HEXPIRE fields 9000 FIELDS 1 c NX
PUBLISH news hello
"""


def mixed_commands(pick):
    """Writes of every type in several databases, with a script and a transaction. Errors are among them."""
    commands = [command_forms.command(pick) for _ in range(30)]
    commands = [
        words for words in commands if not words[0].startswith(("BL", "BR", "BZ", "XREAD", "FLUSHALL"))
    ]
    commands += [line.split() for line in pick.sample(MORE_FORMS.strip().split("\n"), 5)]
    commands.append(["EVAL", SCRIPT, 2, "l1", "u1"])
    pick.shuffle(commands)
    for at in [at for at, words in enumerate(commands) if words[0] == "XAUTOCLAIM"]:
        # Redis 8.8 does not replicate a consumer that XAUTOCLAIM creates without claiming anything.
        commands.insert(at, ["XGROUP", "CREATECONSUMER", *commands[at][1:4]])
    return [["SELECT", pick.randrange(3)], ["MULTI"], *commands[:6], ["EXEC"], *commands[6:]]


class Writer(threading.Thread):
    """Sends `commands(pick)` and then `last`, which ends with an INCR, again and again to `port()`."""

    def __init__(self, port, commands, last, password):
        super().__init__()
        self._port, self._commands, self._last = port, commands, last
        self._options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 1, "password": password}
        self.ending = threading.Event()
        self.count = self.rounds = 0
        """The latest acknowledged value of `count`, and the number of these acknowledgements."""
        self.refusals = set()

    def run(self):
        pick = random.Random(7)
        while not self.ending.is_set():
            with contextlib.suppress(redis.RedisError):
                with redis.Redis(port=self._port(), **self._options) as client:
                    while not self.ending.wait(0.002) and self._round(client, pick):
                        pass
            self.ending.wait(0.05)

    def _round(self, client, pick):
        pipeline = client.pipeline(transaction=False)
        pipeline.response_callbacks = {}
        for words in [*self._commands(pick), *self._last]:
            pipeline.execute_command(*words)
        reply = pipeline.execute(raise_on_error=False)[-1]
        if isinstance(reply, Exception):
            self.refusals.add(str(reply).split()[0])
            return False
        self.count, self.rounds = reply, self.rounds + 1
        return True

    def proceed(self, rounds=20):
        wanted = self.rounds + rounds
        wait_until(lambda: self.rounds >= wanted, WAIT_S, "more writes")


@contextlib.contextmanager
def writing(port, commands=mixed_commands, last=(("SELECT", 5), ("INCR", "count")), password=None):
    writer = Writer(port, commands, last, password)
    writer.start()
    try:
        writer.proceed()
        yield writer
    finally:
        writer.ending.set()
        writer.join()
