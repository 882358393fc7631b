"""The subcommands of commands that have some (`CONFIG GET`), by the command table. No I/O."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from .._engine import OTHERS


@dataclass(frozen=True, slots=True)
class Subcommand:
    """`name` in upper case; `arity` counts the command and its subcommand too, negative: at least that many."""

    name: str
    arity: int
    flags: frozenset[str]
    syntax: str
    """Of its arguments."""
    summary: str
    access: str = ""
    """What becomes of its first argument, if that is a key."""

    def takes(self, args: Sequence[Any]) -> bool:
        """Whether the number of arguments is right."""
        return len(args) == self.arity if self.arity >= 0 else len(args) >= -self.arity


ABSENT: Final = "Always fails: use `shmcache cluster`."
"""HELP does not tell of these."""


def _all() -> dict[str, dict[str, Subcommand]]:
    found: dict[str, dict[str, Subcommand]] = {}
    for spec in OTHERS:
        command, _, name = spec.name.partition(" ")
        if name:
            found.setdefault(command, {})[name] = Subcommand(name, spec.arity, spec.flags, spec.syntax, spec.summary, spec.access)
    for parts in found.values():
        parts["HELP"] = Subcommand("HELP", 2, frozenset({"loading", "stale"}), "", "Show this help.")
    return found


SUBCOMMANDS: Final = _all()
"""Command -> its subcommands by their names."""


def help_lines(name: str) -> list[str]:
    """The reply to HELP."""
    whole = [("(no subcommand)", "Return COMMAND INFO for all commands.")] if name == "COMMAND" else []
    parts = ((f"{one.name} {one.syntax}".rstrip(), one.summary) for one in SUBCOMMANDS[name].values() if one.summary != ABSENT)
    return help_text(name, [*whole, *parts])


def help_text(name: str, parts: Iterable[tuple[str, str]]) -> list[str]:
    """That of a command with these subcommands: each with its arguments, and what it does."""
    return [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", *(line for words, text in parts for line in (words, f"    {text}"))]


def full_name(name: str, args: Sequence[object]) -> str:
    """`CONFIG|SET` if there is such a subcommand, else the command alone."""
    if name in SUBCOMMANDS and len(args) > 1 and isinstance(args[1], bytes):
        part = args[1].upper().decode("latin-1")
        if part in SUBCOMMANDS[name]:
            return f"{name}|{part}"
    return name
