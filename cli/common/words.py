"""Commands whose arguments are data: a value may begin with a dash, and options may stand behind it."""

from typing import Any

import typer
from typer.core import TyperCommand


def divided(words: list[str], options: dict[str, bool], *, any_word: bool) -> tuple[list[str], list[str]]:
    """The command's own options with their values, and the data. `options`: flag -> whether a value follows it.

    `--` ends the options. Another word that begins with `--` is data behind the first one if `any_word`, else most probably a typing error.
    """
    own: list[str] = []
    data: list[str] = []
    rest = iter(words)
    for word in rest:
        flag, equals, _ = word.partition("=")
        if word == "--":
            data += rest
        elif word in options:
            own.append(word)
            if options[word]:
                own += [value for value in [next(rest, None)] if value is not None]
        elif equals and flag.startswith("--") and options.get(flag):
            own.append(word)
        elif not data and options.get(word[:2]):
            # -uURL
            own.append(word)
        elif word.startswith("--") and not (data and any_word):
            raise typer.BadParameter(f"unknown option {flag}. To pass an argument that starts with --, put -- before it: -- {word}")
        else:
            data.append(word)
    return own, data


class DataCommand(TyperCommand):
    """A command that takes data as its arguments."""

    any_word = False

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = {
            flag: not getattr(option, "is_flag", False)
            for option in self.get_params(ctx)
            if option.param_type_name == "option"
            for flag in (*option.opts, *option.secondary_opts)
        }
        own, data = divided(args, options, any_word=self.any_word)
        return super().parse_args(ctx, [*own, "--", *data])


class AnyCommand(DataCommand):
    """Its first argument is the name of another command, and what follows belongs to that one."""

    any_word = True


def as_bytes(argument: str) -> bytes:
    """Arguments that are not UTF-8 reach Python as surrogates; this gives their bytes back."""
    return argument.encode("utf-8", "surrogateescape")
