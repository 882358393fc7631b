"""Reading and changing the commands that Typer finds in an app."""

import inspect
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import typer
from typer.models import CommandInfo


def all_commands(app: typer.Typer, words: str = "") -> Iterator[tuple[str, CommandInfo]]:
    """Also those of its groups, each with the words that select it."""
    for group in app.registered_groups:
        if group.typer_instance is not None:
            yield from all_commands(group.typer_instance, f"{words}{group.name} ")
    for command in app.registered_commands:
        assert command.callback is not None
        yield words + (command.name or typer.main.get_command_name(command.callback.__name__)), command


def keyword(name: str, annotation: Any, default: Any = None) -> inspect.Parameter:
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


CONTEXT = keyword("context", typer.Context, inspect.Parameter.empty)


def declare(function: Callable[..., Any], parameters: Iterable[inspect.Parameter]) -> Callable[..., Any]:
    """Make Typer see these parameters, whatever the function's own are."""
    signature = function.__signature__ = inspect.Signature(list(parameters))  # type: ignore[attr-defined]
    # Typer's wrapper copies this attribute, but not `__annotations__`.
    function.__annotate__ = lambda _: {name: each.annotation for name, each in signature.parameters.items()}
    return function
