"""Requests to the hub: the wire protocol of a worker, with the commands PUBLISH, SPUBLISH, PUBSUB and PING
and
control calls of its own (docs/internals/protocol.md). No sockets here.
"""

import math
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from ..._engine import HubCore
from ...errors import BadChannel, ConfigError, LimitExceeded, ProtocolError, ReleaseMismatch, ResponseError
from ...limits import (
    CHANNEL_MESSAGE_BYTES_MAX,
    CHANNEL_REPLAY_REPLY_BYTES_MAX,
    CHANNEL_STATS_MAX,
    CHANNEL_UPSTREAMS_MAX,
    CLIENT_BATCH_COMMANDS_MAX,
)
from ...option_values import NOTIFY_LETTERS
from ...protocol.releases import OLDER, RELEASE, check_release
from ...protocol.wire import codec, control, frames
from ...protocol.wire.channels import (
    CHANNEL,
    END,
    SHARD,
    check_length,
    check_name,
    is_local,
    is_whole,
    name_of,
    topic_of,
)
from ...protocol.wire.clocks import now_us
from .losses import Losses
from .near import NearSessions

if TYPE_CHECKING:
    from .sets import OtherSets

_PUBLISHING: Final = {"PUBLISH": CHANNEL, "SPUBLISH": SHARD}
_KINDS: Final = frozenset({CHANNEL, SHARD})
"""First byte of a single message in the short form; no batch or control call begins so."""
_U64: Final = 2**64
_ROUTE_BYTES_MAX: Final = 1024
"""The frames that are kept for the reply to a waiting call."""
Forwarded = tuple[bytes, bytes, bytes, int, int, int, int]
"""Kind, channel, payload, origin, number, hops, unix ms."""
PING: Final = {"release": RELEASE}
"""What hubs tell each other in `ping`, and in its reply."""


def check_ping(fields: dict[str, Any], hub: str) -> None:
    """Raises ReleaseMismatch."""
    release = fields.get("release")
    check_release(release if isinstance(release, int) else OLDER, hub)


class Requests:
    """Answers the requests at the hub's ROUTER, and those of the stream socket that `HubCore` passes on."""

    def __init__(
        self,
        core: HubCore,
        forward: Callable[[Forwarded], None],
        set_upstreams: Callable[[list[str]], None],
        figures: Callable[[], dict[str, Any]],
        notify: Callable[[str | None], str],
        flush: Callable[[], None],
        near: NearSessions,
        losses: Losses,
        sets: "OtherSets | None",
    ) -> None:
        """`flush` sends what was published: subscribers wait for it, the publisher only for its reply."""
        self._core, self._flush = core, flush
        self._forward, self._set_upstreams, self._figures, self._notify = forward, set_upstreams, figures, notify
        self._near, self._losses, self._sets = near, losses, sets
        self._counts: Counter[str] = Counter()
        self.forwards = False
        """Whether there is an upstream hub at present, or another replica set."""

    def answer(
        self, message: list[bytes], local: bool = True, send: Callable[[list[bytes]], None] | None = None
    ) -> list[bytes] | None:
        """The reply to one message; None if its sender cannot be answered. `local`: it came by a unix socket.

        What was published is on its way by then: a subscriber has it no later than the publisher has its answer.
        A call that may wait is answered by `send` instead.
        """
        self._counts["requests"] += 1
        if len(message) < 3:
            return None
        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError as error:
            return self._refuse(message, frames.request_id_of(message[-2]), "PROTOCOL", str(error))
        try:
            if frames.is_late(header):
                return self._refuse(
                    message, header.request_id, "DEADLINE", "the deadline has passed; not executed"
                )
            if (payload := self._core.execute(header.flags, message[-1])) is not None:
                results = []
            elif message[-1][:1] in _KINDS:
                raise ProtocolError("a message without a topic")
            elif header.flags & frames.CONTROL:
                call, arguments = codec.decode_control(message[-1])
                if call == "near" and send is not None:
                    front = [*message[:-2], frames.pack_header(request_id=header.request_id)]
                    if sum(map(len, front)) + len(front) > _ROUTE_BYTES_MAX:
                        raise ProtocolError("near: the frames before the header are too long")
                    self._near.call(arguments, lambda result: send([*front, codec.encode_results([result])]))
                    return None
                results = [self._control(call, arguments, local)]
            else:
                commands = codec.decode_commands(message[-1])
                if len(commands) > CLIENT_BATCH_COMMANDS_MAX:
                    raise LimitExceeded(f"a request of {len(commands)} commands is over the limit of {CLIENT_BATCH_COMMANDS_MAX}")
                results = [self._command(command) for command in commands]
            self._flush()
            payload = payload or codec.encode_results(results)
        except ProtocolError as error:
            return self._refuse(message, header.request_id, "PROTOCOL", str(error))
        except LimitExceeded as error:
            return self._refuse(message, header.request_id, "LIMIT", str(error))
        except ReleaseMismatch as error:
            return self._refuse(message, header.request_id, "RELEASE", str(error))
        except ConfigError as error:
            return self._refuse(message, header.request_id, "ERR", str(error))
        message[-2] = frames.pack_header(request_id=header.request_id)
        message[-1] = payload
        return message

    def _refuse(self, message: list[bytes], request_id: int, code: str, text: str) -> list[bytes]:
        self._counts["refused"] += 1
        return [*message[:-2], *control.reply(ResponseError(code, text), request_id)]

    # --- commands --------------------------------------------------------------------------------
    def _command(self, command: list[Any]) -> Any:
        name = command[0]
        name = name.decode("latin-1") if type(name) is bytes else name
        upper = name.upper() if isinstance(name, str) else ""
        try:
            if upper in _PUBLISHING:
                return self._publish_command(_PUBLISHING[upper], command)
            if upper == "PUBSUB" and len(command) >= 2:
                return self._pubsub(str(_text(command[1])).upper(), [_bytes(word) for word in command[2:]])
        except (BadChannel, ProtocolError) as error:
            return ResponseError("ERR", str(error))
        if upper == "PING":
            return "PONG"
        return ResponseError("ERR", f"unknown hub command {str(name)[:40]!r} with {len(command)} words")

    def _publish_command(self, kind: bytes, command: list[Any]) -> Any:
        if len(command) != 3:
            return ResponseError("ERR", f"wrong number of arguments for '{command[0]}'")
        result = self._core.publish(kind == SHARD, _bytes(command[1]), _bytes(command[2]))
        return result if isinstance(result, int) else ResponseError(*result)

    def _pubsub(self, what: str, words: list[bytes]) -> Any:
        core = self._core
        kind = SHARD if what.startswith("SHARD") else CHANNEL
        if what in ("CHANNELS", "SHARDCHANNELS") and len(words) <= 1:
            return core.names(kind, check_length(words[0]) if words else b"*")
        if what in ("NUMSUB", "SHARDNUMSUB"):
            # A name that no channel can have has no subscribers.
            return [part for name in words for part in (name, core.clients(kind + check_length(name) + END))]
        if what in ("RECEIVERS", "SHARDRECEIVERS") and len(words) in (1, 2):
            size = words[1] if len(words) == 2 else b"0"
            if not size.isdigit() or len(size) > 18:
                raise ProtocolError("the message's size is not a number")
            if refusal := core.refusal(kind, words[0], int(size)):
                return ResponseError(*refusal)
            # What PUBLISH would answer: scripts ask first, and publish when their writes are done.
            return core.clients(topic_of(kind, words[0])) + (core.pattern_clients(words[0]) if kind == CHANNEL else 0)
        if what == "NUMPAT" and not words:
            return core.patterns
        return ResponseError("ERR", "unknown PUBSUB subcommand or wrong number of arguments")

    # --- control calls ---------------------------------------------------------------------------
    def _control(self, call: str, arguments: dict[str, Any], local: bool) -> Any:
        core = self._core
        if call == "ping":
            if not local:
                check_ping(arguments, "the calling hub")
            return {"generation": core.generation, **PING}
        if call == "clock":
            return {"us": now_us(), "router": None}
        if call == "stats":
            return {"hub": self._stats()}
        if call == "replay":
            topic = arguments.get("topic")
            if not isinstance(topic, bytes) or not is_whole(topic):
                raise ProtocolError("replay: `topic` is not a topic")
            upto, messages, after = (_number(arguments, name) for name in ("upto", "messages", "after"))
            seconds = arguments.get("seconds", 0)
            if not isinstance(seconds, int | float) or not 0 <= seconds < 2**32:
                raise ProtocolError("replay: `seconds` is not a number of seconds")
            return core.replayed(topic, upto, messages, math.ceil(seconds * 1000), after, CHANNEL_REPLAY_REPLY_BYTES_MAX)
        if call == "dropped":
            topic = arguments.get("topic")
            if isinstance(topic, bytes) and core.subscribers(topic):
                self._losses.report(topic, _number(arguments, "count"), time.monotonic())
            return True
        if call == "forward":
            self._skip_unforwarded(arguments)
            return self._forwarded(arguments.get("messages"))
        if call == "broadcast" and self._sets is not None:
            return self._broadcast(self._sets, arguments.get("messages"), arguments.get("missed"))
        if call == "notify":
            if "letters" in arguments:
                if not local:
                    raise ProtocolError("notify: only local clients can change this, over the Unix socket")
                letters = arguments["letters"]
                if not isinstance(letters, str) or len(letters) > 64 or set(letters) - set(NOTIFY_LETTERS):
                    raise ProtocolError(f"notify: `letters` must be taken from {NOTIFY_LETTERS}")
                return {"letters": self._notify(letters)}
            return {"letters": self._notify(None)}
        if call == "upstream":
            if "endpoints" in arguments:
                if not local:
                    # Else everyone who may publish could carry all channels off to a host of his own.
                    raise ProtocolError("upstream: only local clients can change this, over the Unix socket")
                endpoints = arguments["endpoints"]
                if (
                    not isinstance(endpoints, list)
                    or len(endpoints) > CHANNEL_UPSTREAMS_MAX
                    or not all(
                        isinstance(e, str) and e.startswith("tcp://") and len(e) <= 120 for e in endpoints
                    )
                ):
                    raise ProtocolError(
                        f"upstream: `endpoints` must be up to {CHANNEL_UPSTREAMS_MAX} addresses of the "
                        "form tcp://HOST:PORT"
                    )
                self._set_upstreams(endpoints)
            return self._figures()["upstream"]
        raise ProtocolError(f"unknown control call {call[:40]!r}")

    def _stats(self) -> dict[str, Any]:
        """See docs/reference/metrics.md."""
        core = self._core
        stats: dict[str, Any] = core.stats()
        stats["by_channel"] = [
            {
                "channel": name_of(topic),
                "kind": topic[:1].decode("latin-1"),
                "messages": messages,
                "seq": seq,
                "dropped": dropped,
                "subscribers": core.subscribers(topic),
            }
            for topic, messages, seq, dropped in core.busiest(CHANNEL_STATS_MAX)
        ]
        for name in ("requests", "refused", "cut"):
            stats[name] = stats.get(name, 0) + self._counts[name]
        figures = self._figures()
        return stats | figures | {"clients": stats["clients"] + figures["clients"]}

    def _skip_unforwarded(self, arguments: dict[str, Any]) -> None:
        """Show subscribers the messages that a downstream hub had no room for."""
        for name, count in _losses("forward", arguments.get("missed", [])):
            self._core.skip_channel(name, count)
            if self._sets is not None:
                self._sets.note_missed(name, count)
        for name, count in _losses("forward", arguments.get("shard_missed", [])):
            self._core.skip(topic_of(SHARD, name), count)

    def _forwarded(self, messages: Any) -> int:
        """Messages that were published at a downstream hub; how many of them were new here."""
        new = 0
        for kind, name, payload, origin, number, hops, unix_ms in _entries("forward", messages):
            is_foreign = kind == SHARD and self._core.shard_refusal(name)
            if is_foreign or is_local(name) or len(payload) > CHANNEL_MESSAGE_BYTES_MAX or hops > 255:
                self._counts["cut"] += 1
                continue
            if self._core.take(kind, name, payload, (origin, number, hops, unix_ms)):
                new += 1
                if self.forwards:
                    self._forward((kind, name, payload, origin, number, hops + 1, unix_ms))
        return new

    def _broadcast(self, sets: "OtherSets", messages: Any, missed: Any) -> bool:
        """Messages of another replica set, and the losses before them. False, and nothing done, at a replica."""
        entries, losses = list(_entries("broadcast", messages)), list(_losses("broadcast", missed))
        if not sets.is_primary():
            return False
        for name, count in losses:
            self._core.skip_channel(name, count)
        for kind, name, payload, origin, number, hops, unix_ms in entries:
            if kind != CHANNEL or is_local(name) or not sets.is_next(origin, number):
                self._counts["cut"] += 1
            elif len(payload) > CHANNEL_MESSAGE_BYTES_MAX:
                self._core.skip_channel(name, 1)
            else:
                self._core.take(kind, name, payload, (origin, number, hops, unix_ms))
        return True


def _entries(call: str, messages: Any) -> Iterator[Forwarded]:
    """The `messages` of a call from another hub. Raises ProtocolError."""
    if not isinstance(messages, list):
        raise ProtocolError(f"{call}: `messages` is not an array")
    for entry in messages:
        match entry:
            case [bytes() as kind, bytes() as name, bytes() as payload, *numbers] if kind in _KINDS:
                if len(numbers) != 4 or not all(type(n) is int and 0 <= n < _U64 for n in numbers):
                    raise ProtocolError(f"{call}: malformed numbers")
            case _:
                raise ProtocolError(f"{call}: malformed message")
        origin, number, hops, unix_ms = numbers
        yield kind, _checked(call, name), payload, origin, number, hops, unix_ms


def _losses(call: str, missed: Any) -> Iterator[tuple[bytes, int]]:
    if not isinstance(missed, list):
        raise ProtocolError(f"{call}: `missed` is not an array")
    for entry in missed:
        match entry:
            case [bytes() as name, int() as count] if 0 < count < _U64 and not is_local(name):
                yield _checked(call, name), count
            case _:
                raise ProtocolError(f"{call}: malformed loss")


def _checked(call: str, name: bytes) -> bytes:
    try:
        return check_name(name)
    except (BadChannel, LimitExceeded) as error:
        raise ProtocolError(f"{call}: {error}") from None


def _bytes(value: Any) -> bytes:
    if type(value) is bytes:
        return value
    if type(value) is str:
        return value.encode()
    if type(value) in (int, float):
        return repr(value).encode()
    raise ProtocolError("an argument is neither bytes, str nor a number")


def _text(value: Any) -> Any:
    return value.decode("latin-1") if isinstance(value, bytes) else value


def _number(arguments: dict[str, Any], name: str) -> int:
    value = arguments.get(name, 0)
    if type(value) is not int or not 0 <= value < _U64:
        raise ProtocolError(f"`{name}` is not a number")
    return value
