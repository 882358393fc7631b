"""Permissions as rules make them, and the rules that stand for them. No I/O."""

import re
from typing import Final

from ...._engine import KEY_READ, KEY_WRITE
from ....limits import ACL_RULES_MAX
from ....protocol.databases import COUNT
from ....protocol.subcommands import SUBCOMMANDS
from ...common.acl.permissions import Permissions
from . import categories
from .foreign import is_foreign

_SPACE: Final = re.compile(r"[\s\0]")
"""An ACL file is split at any Unicode white space, so a rule with one could not be read again."""
_DATABASES: Final = re.compile(r"db=[0-9]{1,10}(,[0-9]{1,10})*")


class BadRule(Exception):
    """Why a rule cannot be, in Redis' words."""


SYNTAX: Final = "Syntax error"
_UNKNOWN: Final = "Unknown command or category name in ACL"


def _members(target: str) -> frozenset[str] | None:
    return categories.members(target[1:]) if target.startswith("@") else categories.with_parts(target.upper())


def _is_missing(target: str) -> bool:
    """Whether a rule names a command or category that exists only in Redis, Valkey or a module."""
    command, _, rest = target.partition("|")
    is_first_arg = bool(rest) and command.upper() not in SUBCOMMANDS and _members(command) is not None
    return is_foreign(target) and _members(target) is None and not is_first_arg


class Rules(Permissions):
    """Begins with nothing allowed."""

    def __init__(self) -> None:
        super().__init__()
        self.words: list[str] = []
        """The rules on commands in their order, behind +@all or -@all."""
        self.begins_with_all = False
        self.databases = ""
        """Valkey's `db=...` or `resetdbs`, if it excludes a database. That is not enforced, so such rules allow nothing."""

    def copy(self) -> "Rules":
        other = Rules()
        other.commands, other.words, other.begins_with_all = self.commands, [*self.words], self.begins_with_all
        other.first_args, other.databases = dict(self.first_args), self.databases
        other.all_keys, other.all_channels = self.all_keys, self.all_channels
        other.keys, other.channels = dict(self.keys), dict(self.channels)
        return other

    # --- rules --------------------------------------------------------------------------------------
    def apply(self, rule: str) -> None:
        """Raises BadRule."""
        low = rule.lower()
        match low:
            case "allkeys" | "~*":
                self.all_keys, self.keys = True, {}
            case "resetkeys":
                self.all_keys, self.keys = False, {}
            case "allchannels" | "&*":
                self.all_channels, self.channels = True, {}
            case "resetchannels":
                self.all_channels, self.channels = False, {}
            case "allcommands" | "+@all":
                self._begin(True)
            case "nocommands" | "-@all":
                self._begin(False)
            case "alldbs":
                self.databases = ""
            case "resetdbs":
                self.databases = low
            case _ if _DATABASES.fullmatch(low):
                self.databases = "" if {*map(int, low[3:].split(","))} >= {*range(COUNT)} else low
            case _ if low[:1] in ("~", "%"):
                self._add_key(rule)
            case _ if low[:1] == "&":
                self._add_channel(rule[1:])
            case _ if low[:1] in ("+", "-"):
                self._change_commands(low)
            case _:
                raise BadRule(SYNTAX)
        if len(self.words) + len(self.keys) + len(self.channels) > ACL_RULES_MAX:
            raise BadRule(f"more than {ACL_RULES_MAX} rules")

    def _begin(self, everything: bool) -> None:
        self.commands = categories.members("all") or frozenset() if everything else frozenset()
        self.begins_with_all, self.words, self.first_args = everything, [], {}

    def _add_key(self, rule: str) -> None:
        kind, pattern = KEY_READ | KEY_WRITE, rule[1:]
        if rule[0] == "%":
            letters, tilde, pattern = rule[1:].partition("~")
            if not tilde or not letters or set(letters.upper()) - {"R", "W"}:
                raise BadRule(SYNTAX)
            kind = sum({"R": KEY_READ, "W": KEY_WRITE}[letter] for letter in set(letters.upper()))
        if _SPACE.search(pattern):
            raise BadRule(SYNTAX)
        if self.all_keys:
            raise BadRule(
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
                "Try 'resetkeys' to start with an empty list of patterns"
            )
        if pattern == "*" and kind == KEY_READ | KEY_WRITE:
            self.all_keys, self.keys = True, {}
            return
        for other in (KEY_READ, KEY_WRITE):
            if kind != other and self.keys.pop((pattern, other), None) is not None:
                kind |= other
        if (pattern, KEY_READ | KEY_WRITE) not in self.keys:
            self.add_pattern(pattern, kind)

    def _add_channel(self, pattern: str) -> None:
        if _SPACE.search(pattern):
            raise BadRule(SYNTAX)
        if self.all_channels:
            raise BadRule(
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. "
                "Try 'resetchannels' to start with an empty list of channels"
            )
        self.add_channel(pattern)

    def _change_commands(self, rule: str) -> None:
        adds, target = rule[0] == "+", rule[1:]
        concerned = frozenset[str]() if _is_missing(target) else _members(target)
        if concerned is None and adds and "|" in target and not target.startswith("@"):
            return self._add_first_arg(target)
        if concerned is None:
            raise BadRule(_UNKNOWN)
        self.commands = self.commands | concerned if adds else self.commands - concerned
        gone = {"+" + target, "-" + target}
        if not target.startswith("@"):
            self.first_args.pop(target.upper(), None)
            self.words = [word for word in self.words if not word[1:].startswith(target + "|")]
        else:
            for name in concerned & set(self.first_args):
                del self.first_args[name]
        self.words = [word for word in self.words if word not in gone]
        self.words.append(rule)

    def _add_first_arg(self, target: str) -> None:
        """`+select|0`: a command without subcommands, if its first argument is this."""
        name, _, arg = target.partition("|")
        parent = name.upper()
        if categories.with_parts(parent) is None:
            raise BadRule(_UNKNOWN)
        if arg.split() != [arg]:
            raise BadRule(SYNTAX)
        if "|" in arg:
            raise BadRule("Allowing first-arg of a subcommand is not supported" if parent in SUBCOMMANDS else _UNKNOWN)
        if parent in SUBCOMMANDS:
            raise BadRule(_UNKNOWN)
        self.first_args[parent] = self.first_args.get(parent, frozenset()) | {arg}
        word = "+" + target
        if word not in self.words:
            self.words.append(word)

    # --- as text ------------------------------------------------------------------------------------
    @property
    def commands_text(self) -> str:
        return " ".join(["+@all" if self.begins_with_all else "-@all", *self.words])

    @property
    def keys_text(self) -> str:
        if self.all_keys:
            return "~*"
        shown = {KEY_READ: "%R~", KEY_WRITE: "%W~", KEY_READ | KEY_WRITE: "~"}
        return " ".join(shown[kind] + pattern for pattern, kind in self.keys)

    @property
    def channels_text(self) -> str:
        return "&*" if self.all_channels else " ".join("&" + pattern for pattern in self.channels)

    @property
    def text(self) -> str:
        """All of it, as rules."""
        channels = "&*" if self.all_channels else " ".join(filter(None, ("resetchannels", self.channels_text)))
        return " ".join(filter(None, (self.keys_text, channels, self.databases, self.commands_text)))

    @property
    def without_effect(self) -> list[str]:
        """The rules for commands and categories that do not exist here."""
        return [word for word in self.words if _is_missing(word[1:])]

    # --- checks -------------------------------------------------------------------------------------
    @property
    def is_everything(self) -> bool:
        """Nothing needs to be looked at."""
        return self.all_keys and self.all_channels and not self.databases and self.commands == categories.members("all")
