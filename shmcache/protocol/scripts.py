"""The commands for scripts, which a worker carries out itself. No I/O."""

from collections.abc import Sequence
from types import NoneType
from typing import Any, Final, NamedTuple

from .._engine import OTHERS
from ..errors import CommandFailed, ResponseError
from .databases import COUNT

SCRIPT_COMMANDS: Final = tuple(spec for spec in OTHERS if spec.family == "script" and " " not in spec.name)
"""The worker carries them out, not the engine. Split `shard`: the keys must be of one shard; `scripts`: every shard is asked, see `merge_scripts`."""

RUN_SCRIPTS: Final = frozenset(spec.name for spec in SCRIPT_COMMANDS if spec.numkeys)

_AS: Final = "as"
_DATABASE: Final = "db"
_TELL: Final = "tell"


class Requester(NamedTuple):
    """Who has a script run."""

    rights: bytes | None = None
    """Of somebody who may not do everything (server/common/acl/passing.py)."""
    database: int = 0
    is_told: bool = False
    """The result is `[calls, result]`: what the script has called, each as [database, name, argument ...]."""


ANYBODY: Final = Requester()


def for_caller(args: list[Any], requester: Requester) -> list[Any]:
    """A command that runs a script: a map behind the last argument says for whom, unless it is anybody."""
    about: dict[str, Any] = {} if requester.rights is None else {_AS: requester.rights}
    about |= {_DATABASE: requester.database} if requester.database else {}
    about |= {_TELL: True} if requester.is_told else {}
    return [*args, about] if about else args


def split_caller(command: list[Any]) -> tuple[list[Any], Requester]:
    """The same the other way round. Raises CommandFailed."""
    about = command[-1]
    if type(about) is not dict:
        return command, ANYBODY
    found = Requester(about.get(_AS), about.get(_DATABASE, 0), about.get(_TELL, False))
    is_right = type(found.rights) in (bytes, NoneType) and found.database in range(COUNT) and type(found.is_told) is bool
    if len(command) < 2 or not about.keys() <= {_AS, _DATABASE, _TELL} or not is_right:
        raise CommandFailed("ERR", "malformed map of caller and database at the end of a command")
    return command[:-1], found


def is_told(command: Sequence[Any]) -> bool:
    """Whether its result comes with what the script has called."""
    return type(command[-1]) is dict and _TELL in command[-1]


def merge_scripts(results: list[Any]) -> Any:
    """The answer of all shards to SCRIPT. A script exists if all of them know it."""
    failed = next((result for result in results if isinstance(result, ResponseError)), None)
    if failed is not None:
        return failed
    if isinstance(results[0], list):
        return [min(found) for found in zip(*results, strict=True)]
    return results[0]
