"""Print docs/reference/python-api.md from the signatures and docstrings of the public API."""

import ast
import inspect
import re
import typing
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import shmcache
from shmcache import aio, errors
from shmcache.cache.holds import BlockingLock, BlockingSemaphore
from shmcache.cache.memoize import Memoized
from shmcache.client.commands.bit_methods import BitFieldOperation
from shmcache.client.commands.methods import CommandMethods
from shmcache.client.commands.script_methods import Script
from shmcache.client.commands.server_methods import ServerMethods
from shmcache.client.lock import Lock
from shmcache.client.pubsub import PubSub
from shmcache.client.pubsub.hub import ChannelMethods
from shmcache.client.pubsub.subscriber import Missed

HEAD: Final = """# Python API

<!-- Generated from signatures and docstrings by `python scripts/python_api.py`; do not edit. -->

[Cache](#cache) · [Client](#client) · [Commands](#commands) · [asyncio](#asyncio) · \
[Framework backends](#framework-backends) · [Exceptions](#exceptions)

The [tutorial](../tutorial.md) has examples. [Guarantees](guarantees.md) defines atomicity, durability \
and staleness."""
COMMANDS_NOTE: Final = """These are methods of `Client` and, unless noted, of `Pipeline`. Most also take a \
keyword argument `timeout`, in seconds, which overrides the client's and is not shown here. \
[Commands](commands.md) has the Redis syntax, and [compatibility](compatibility.md) the differences from \
redis-py."""
COMMAND_GROUPS: Final = (CommandMethods, *CommandMethods.__bases__, ChannelMethods, ServerMethods)
BACKENDS: Final = {"django": "Cache", "flask": "Cache", "cachelib": "ShmCache", "dogpile": "Backend"}
INTERNAL: Final = frozenset({"attachment", "writes_by_line"})
"""Members that other modules of the package use, which is why they have no underscore."""


def markdown(docstring: str | None) -> str:
    """Join wrapped lines, and turn the paths of pages into links."""
    assert docstring, "every public name needs a docstring"
    text = re.sub(r"(?<=\S)\n(?!\n|\* ) *", " ", inspect.cleandoc(docstring))
    return re.sub(r"docs/([\w/-]*/([\w-]+)\.md)", r"[\2](../\1)", text)


def parameters(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Without `self` and annotations. `**how: Unpack[Options]` becomes the names of the options."""
    found = []
    for parameter in inspect.signature(function).parameters.values():
        if typing.get_origin(parameter.annotation) is typing.Unpack:
            names = typing.get_type_hints(typing.get_args(parameter.annotation)[0])
            found += [inspect.Parameter(name, parameter.KEYWORD_ONLY, default=...) for name in names]
        elif parameter.name not in ("self", "cls"):
            found.append(parameter.replace(annotation=parameter.empty))
    return found


def call(name: str, shown: list[inspect.Parameter]) -> str:
    text = str(inspect.Signature(shown)).replace("=Ellipsis", "=...")
    text = re.sub(r"<class '[\w.]*\.(\w+)'>", r"\1", text)
    return name + re.sub(r"RequestOptions\(.*?\)", "...", text)


def members(kind: type) -> dict[str, Any]:
    """Public methods and properties in source order, without aliases and the command groups' methods."""
    found = {}
    for base in reversed(kind.__mro__):
        if base is kind or (base.__module__.startswith("shmcache.") and base not in COMMAND_GROUPS):
            for name, member in vars(base).items():
                member = getattr(member, "__func__", member)
                is_method = inspect.isfunction(member) and member.__name__ == name
                is_public = name == "__call__" or not (name.startswith("_") or name in INTERNAL)
                if is_public and (is_method or isinstance(member, property)):
                    found[name] = member
    return found


def entry(heading: str, signature: str, *docstrings: str | None) -> str:
    code = [f"```text\n{signature}\n```"] if signature else []
    return "\n\n".join([heading, *code, *map(markdown, docstrings)])


def function_entry(name: str, function: Callable[..., Any]) -> str:
    return entry(f"### {name}", call(name, parameters(function)), function.__doc__)


def class_entries(name: str, kind: type[Any], *, constructed: bool = False) -> Iterator[str]:
    if constructed:
        yield entry(
            f"### {name}", call(name, parameters(kind.__init__)), kind.__doc__, inspect.getdoc(kind.__init__)
        )
    else:
        yield entry(f"### {name}", "", kind.__doc__)
    commands = {method for group in COMMAND_GROUPS if issubclass(kind, group) for method in members(group)}
    short = name.rpartition(".")[2]
    for method, member in members(kind).items():
        if method not in commands and (kind, method) != (Memoized, "__call__"):
            signature = "" if isinstance(member, property) else call(method, parameters(member))
            yield entry(f"#### {short}.{method}", signature, member.__doc__)


def command_table(group: type) -> str:
    """The first sentence of the group's docstring is the heading."""
    title, note = re.split(r"\.(?:\s+|$)", markdown(group.__doc__), maxsplit=1)
    rows = ["| method | description |", "| --- | --- |"]
    for name, method in members(group).items():
        shown = [p for p in parameters(method) if (p.name, p.kind) != ("timeout", p.KEYWORD_ONLY)]
        rows.append(f"| `{call(name, shown)}` | {' '.join(markdown(method.__doc__).split())} |")
    return "\n\n".join(filter(None, [f"### {title}", note, "\n".join(rows)]))


def backend_entry(module: str, name: str) -> str:
    """Read from the source, so that the frameworks need not be installed."""
    tree = ast.parse(Path(shmcache.__file__).with_name(f"{module}.py").read_text())
    (kind,) = (node for node in tree.body if isinstance(node, ast.ClassDef) and node.name == name)
    return entry(f"### shmcache.{module}.{name}", "", ast.get_docstring(kind))


def exception_lines(kind: type, depth: int = 0) -> Iterator[str]:
    also = "".join(f" (also `{base.__name__}`)" for base in kind.__bases__[1:])
    yield f"{'  ' * depth}* **`{kind.__name__}`**{also}: {' '.join(markdown(kind.__doc__).split())}"
    for child in vars(errors).values():
        if isinstance(child, type) and child.__bases__[0] is kind:
            yield from exception_lines(child, depth + 1)


def blocks() -> Iterator[str]:
    yield HEAD
    yield "## Cache"
    yield from class_entries("shmcache.Cache", shmcache.Cache, constructed=True)
    yield function_entry("shmcache.cached", shmcache.cached)
    for kind in (Memoized, BlockingLock, BlockingSemaphore):
        yield from class_entries(kind.__name__, kind)
    yield "## Client"
    yield function_entry("shmcache.connect", shmcache.connect)
    yield from class_entries("shmcache.Client", shmcache.Client, constructed=True)
    yield from class_entries("shmcache.Pipeline", shmcache.Pipeline)
    for helper in (PubSub, Missed, Lock, Script, BitFieldOperation):
        yield from class_entries(helper.__name__, helper)
    yield from ("## Commands", COMMANDS_NOTE, *map(command_table, COMMAND_GROUPS))
    yield "## asyncio"
    for name in ("Cache", "connect", "Client", "Pipeline", "PubSub"):
        yield entry(f"### shmcache.aio.{name}", "", getattr(aio, name).__doc__)
    yield from ("## Framework backends", "The [backends guide](../guides/backends.md) shows their set-up.")
    yield from (backend_entry(module, name) for module, name in BACKENDS.items())
    yield from ("## Exceptions", "These classes are in `shmcache.errors`. Indentation shows inheritance.")
    yield "\n".join(exception_lines(errors.ShmcacheError))


def page() -> str:
    return "\n\n".join(blocks()) + "\n"


if __name__ == "__main__":
    print(page(), end="")
