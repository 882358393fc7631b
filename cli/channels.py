"""`shmcache publish` and `shmcache subscribe`: pub/sub channels from a shell."""

import json
import sys
from typing import Annotated, Any

import typer

from .common.connection import open_client
from .common.instance import Url
from .common.options import Json, Timeout
from .common.pipe import end_with_reader
from .common.words import DataCommand
from .data.arguments import as_bytes


def register(app: typer.Typer) -> None:
    app.command("publish", cls=DataCommand)(publish)
    app.command("subscribe", cls=DataCommand)(subscribe)


def publish(
    channel: Annotated[str, typer.Argument(help="Channel to publish to.")],
    message: Annotated[str, typer.Argument(help="Message to publish; - reads it from stdin.")],
    shard: Annotated[bool, typer.Option("--shard", help="Publish to a shard channel (SPUBLISH).")] = False,
    url: Url = None,
    timeout: Timeout = 5.0,
) -> None:
    """Publish a message and print the number of subscriptions that received it."""
    data = sys.stdin.buffer.read() if message == "-" else as_bytes(message)
    with open_client(url, timeout) as client:
        send = client.spublish if shard else client.publish
        print(send(as_bytes(channel), data))


def subscribe(
    channels: Annotated[list[str], typer.Argument(metavar="CHANNEL...", help="Channels to subscribe to.")],
    pattern: Annotated[
        bool, typer.Option("--pattern", "-p", help="Subscribe to glob patterns, such as news.*.")
    ] = False,
    shard: Annotated[bool, typer.Option("--shard", help="Subscribe to shard channels.")] = False,
    replay: Annotated[int, typer.Option("--replay", help="Replay this many earlier messages.", min=0)] = 0,
    count: Annotated[
        int, typer.Option("--count", "-c", help="Exit after this many messages; 0: no limit.", min=0)
    ] = 0,
    as_json: Json = False,
    url: Url = None,
    timeout: Timeout = 5.0,
) -> None:
    """Print messages until Ctrl-C, one per line: channel, sequence number and data."""
    end_with_reader()
    names = [as_bytes(channel) for channel in channels]
    with open_client(url, timeout) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        if pattern:
            subscriber.psubscribe(*names)
        elif shard:
            subscriber.ssubscribe(*names, replay=replay)
        else:
            subscriber.subscribe(*names, replay=replay)
        print(f"# subscribed to {len(names)}", file=sys.stderr, flush=True)
        for number, message in enumerate(subscriber.listen(), 1):
            print(_line(message, as_json), flush=True)
            if number == count:
                return


def _line(message: dict[str, Any], as_json: bool) -> str:
    from .common import reply

    if as_json:
        return json.dumps(reply.as_json(message))
    channel = reply.quoted(message["channel"])
    if message["type"] == "missed":
        return f"# {channel}: {'unknown number' if message['data'] is None else message['data']} missed"
    return f"{channel} {message['seq']} {reply.quoted(message['data'])}"
