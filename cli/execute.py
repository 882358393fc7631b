"""`shmcache exec`: any command of the table, its reply in redis-cli's style."""

import sys
from typing import Annotated

import typer

from .common.connection import raw_reply
from .common.instance import Url
from .common.options import Timeout
from .common.words import AnyCommand, as_bytes


def register(app: typer.Typer) -> None:
    app.command("exec", cls=AnyCommand)(execute)


def execute(
    words: Annotated[list[str], typer.Argument(help="The command and its arguments, e.g. SET greeting hello EX 60")],
    url: Url = None,
    timeout: Timeout = 5.0,
    raw: Annotated[bool, typer.Option("--raw", help="Print the reply without quoting or formatting.")] = False,
) -> None:
    """Run a Redis command and print the reply like redis-cli. Arguments after -- are never read as options."""
    from .common import reply

    result = raw_reply(url, [as_bytes(word) for word in words], timeout)
    if raw:
        sys.stdout.buffer.write(reply.raw(result) + b"\n")
    elif words[0].upper() == "INFO":
        reply.write(reply.raw(result))
    else:
        print(reply.formatted(result))
