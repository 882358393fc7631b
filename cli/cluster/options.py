"""The options with which the `cluster` commands reach a cluster."""

import contextlib
import functools
import inspect
from collections.abc import Callable
from typing import Annotated, Any, Final

import typer

from ..common.declarations import declare, keyword
from ..common.instance import Choice
from ..common.options import ClientKey, ServerKey, finite

LocalNode = Annotated[str | None, Choice(is_local=True, has_argument=False, or_all=True)]
"""An instance of this host; None if the command line names none."""
Timeout = Annotated[
    float, typer.Option("--timeout", help="Seconds to wait for each answer.", min=0.001, callback=finite)
]
_TIMEOUT_S: Final = 2.0


def _text(flag: str, meaning: str) -> Any:
    return Annotated[str | None, typer.Option(flag, help=meaning, show_default=False)]


_ACCESS: Final[dict[str, tuple[Any, Any]]] = {
    "instance": (LocalNode, None),
    "cluster": (_text("--cluster", "Name of the cluster. Default: that of this host's node."), None),
    "etcd": (_text("--etcd", "URLs of etcd, separated by commas. Default: those of this host's node."), None),
    **{
        f"etcd_{name}": (_text(f"--etcd-{name.replace('_', '-')}", "As for `serve`."), None)
        for name in ("ca", "cert", "key", "user", "password_file")
    },
    "etcd_plaintext": (Annotated[bool, typer.Option("--etcd-plaintext", help="As for `serve`.")], False),
    "server_key": (ServerKey, None),
    "client_key": (ClientKey, None),
    "timeout": (Timeout, _TIMEOUT_S),
}
"""The options that say how to reach a cluster, with their defaults."""


def with_access(function: Callable[..., None]) -> Callable[..., None]:
    """Replaces the first parameter, an `Access`, by the options that describe it."""

    @functools.wraps(function)
    def command(**given: Any) -> None:
        from .access import Access

        options = {name: given.pop(name) for name in _ACCESS}
        with contextlib.closing(Access(options["instance"], options, options["timeout"])) as access:
            function(access, **given)

    _, *parameters = inspect.signature(function).parameters.values()
    parameters += [keyword(name, kind, default) for name, (kind, default) in _ACCESS.items()]
    return declare(command, parameters)
