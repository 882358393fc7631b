"""`shmcache exec`: any command of the table, its reply in redis-cli's style."""

from typing import Annotated

import typer

from .common.instance import Url
from .common.options import Database, Timeout
from .common.words import DataCommand
from .data import actions


def register(app: typer.Typer) -> None:
    app.command("exec", cls=DataCommand)(execute)


def execute(
    words: Annotated[list[str], typer.Argument(help="The command and its arguments, e.g. SET greeting hello EX 60")],
    database: Database = 0,
    url: Url = None,
    timeout: Timeout = actions.TIMEOUT_S,
    raw: Annotated[bool, typer.Option("--raw", help="Print the reply without quoting or formatting.")] = False,
) -> None:
    """Run a Redis command and print the reply like redis-cli. Arguments after -- are never read as options."""
    actions.execute(actions.Place(url, timeout, database), words, raw=raw)
