"""Further spellings of option values: `--timeout 10s` and `--resp-protected no`.

They are rewritten before Typer parses the arguments, so ranges, defaults and errors stay Typer's.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import typer
from typer.core import TyperCommand

from shmcache.protocol.durations import milliseconds_of

from .declarations import all_commands
from .help_text import WholeWords

SECONDS_OPTIONS: Final = frozenset(
    {"--timeout", "--wait", "--sync-wait", "--seconds", "--watch", "--interval", "--ex"}
)
"""In every command, these options take a number of seconds."""
_TRUTHS: Final = dict.fromkeys(("yes", "true", "on", "1"), True) | dict.fromkeys(
    ("no", "false", "off", "0"), False
)


def _in_seconds(value: str) -> str:
    ms = milliseconds_of(value)
    return value if ms is None else f"{(ms / 1000).normalize():f}"


def _switch(option: Any, flag: str, value: str) -> str:
    if (truth := _TRUTHS.get(value.lower())) is None:
        raise typer.BadParameter(f"expected yes or no, not {value!r}", param_hint=flag)
    return str((option.opts if truth == (flag in option.opts) else option.secondary_opts)[0])


def rewritten(words: list[str], options: Mapping[str, Any], *, has_arguments: bool) -> Iterator[str]:
    """`options`: by flag. In a command without arguments, a word after a switch is that switch's value."""
    rest = words[::-1]
    while rest and rest[-1] != "--":
        word = rest.pop()
        flag, attached, value = (
            word.partition("=") if word.startswith("--") else (word[:2], word[2:], word[2:])
        )
        option = options.get(flag)
        if option is None or (option.is_flag and not option.secondary_opts):
            yield word
        elif option.is_flag and attached:
            yield _switch(option, flag, value)
        elif option.is_flag:
            has_value = not has_arguments and rest and not rest[-1].startswith("-")
            yield _switch(option, flag, rest.pop()) if has_value else word
        else:
            convert = _in_seconds if SECONDS_OPTIONS.intersection(option.opts) else str
            if attached:
                yield word.removesuffix(value) + convert(value)
            else:
                yield from (word, convert(rest.pop())) if rest else (word,)
    yield from reversed(rest)


class Rewriting(WholeWords, TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        parameters: list[Any] = list(self.get_params(ctx))
        declared = [each for each in parameters if each.param_type_name == "option"]
        options = {flag: option for option in declared for flag in (*option.opts, *option.secondary_opts)}
        words = rewritten(args, options, has_arguments=len(declared) < len(parameters))
        return super().parse_args(ctx, list(words))


def add_spellings(app: typer.Typer) -> None:
    """Make every command accept them."""
    for _, command in all_commands(app):
        own = command.cls or TyperCommand
        # Groups of commands are made once, but their app is rebuilt for each call.
        if not issubclass(own, Rewriting):
            command.cls = type(own.__name__, (Rewriting, own), {})
