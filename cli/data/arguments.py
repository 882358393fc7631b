"""Separates a command's options from its data, which may begin with a dash."""

import re
import sys
from collections.abc import Mapping

from .redis_cli import check_data, refuse_option


class BadOption(Exception):
    """An option without its value, or an unknown word that begins with two dashes."""


def divided(command: str, words: list[str], options: Mapping[str, bool]) -> tuple[list[str], list[str]]:
    """The options, each followed by its value, and the data. `options`: flag -> whether it takes a value.

    `--` ends the options. As in redis-cli, `-n` is an option only before the data.
    """
    own: list[str] = []
    data: list[str] = []
    rest = words[::-1]
    while rest and (word := rest.pop()) != "--":
        following = rest[-1] if rest else ""
        # A negative number can be a key, but not the name of a command.
        if not data and (command == "exec" or not word[1:].isdecimal()):
            refuse_option(word, following, options)
        flag, equals, value = word.partition("=")
        if word == "-n" and data:
            if command == "del" and following.isdecimal():
                print("shmcache: -n is a key here; it is an option before the first key", file=sys.stderr)
            data.append(word)
        elif word in options:
            if options[word] and not rest:
                raise BadOption(f"option {word} needs a value")
            own += [word, rest.pop()] if options[word] else [word]
        elif equals and flag.startswith("--") and options.get(flag):
            own += [flag, value]
        elif not data and options.get(word[:2]) and not re.match(r"-n.*[^\d=]", word):
            own += [word[:2], word[2:]]
        elif word.startswith("--") and not (data and command == "exec"):
            advice = f"To pass an argument that starts with --, put -- before it: -- {word}"
            raise BadOption(f"unknown option {flag}. {advice}")
        else:
            data.append(word)
    data += reversed(rest)
    check_data(command, data)
    return own, data


def as_bytes(argument: str) -> bytes:
    """Arguments that are not UTF-8 reach Python as surrogates; this gives their bytes back."""
    return argument.encode("utf-8", "surrogateescape")
