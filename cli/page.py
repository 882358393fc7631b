"""`shmcache page`: the address of an instance's web page, with its token."""

import json
import sys

import typer

from shmcache.protocol.shm.directory import Directory

from .common.connection import check_running, how_to_set
from .common.instance import Instance
from .common.options import Json
from .common.outcome import fail
from .common.sets import note_one_node


def register(app: typer.Typer) -> None:
    app.command("page")(page)


def page(name: Instance = "default", as_json: Json = False) -> None:
    """Print the URL of the monitoring web page (`serve --page PORT`). It contains a token: treat it as a password."""
    from shmcache.server.common.paths import socket_folder
    from shmcache.server.metrics.page.address import HOST, AddressFile

    snapshot = Directory.open(name).snapshot()
    check_running(name)
    try:
        address = AddressFile(socket_folder(snapshot), snapshot).read()
    except PermissionError:
        fail(f"only root and the user that runs instance {name!r} may read the token of its page")
    if address is None:
        fail(f"instance {name!r} has no page: {how_to_set(name, 'page', '9122')}, or use `shmcache top`")
    note_one_node(name)
    print(json.dumps({"url": address.url, **address._asdict()}) if as_json else address.url)
    if sys.stdout.isatty() and not as_json:
        print(f"To open it from another host, first run: ssh -L {address.port}:{HOST}:{address.port} HOST", file=sys.stderr)
