"""Facts about a code object. None of them depends on its file name, its line numbers or the hash seed."""

import __future__

import dis
import hashlib
import inspect
import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise, takewhile
from types import CodeType
from typing import Final, NamedTuple

from ...limits import FINGERPRINT_CACHE_ENTRIES

Path = tuple[str, ...]
"""A global variable and the attributes that are read from it: `config.RATE`."""

_MUTATORS: Final = frozenset({"append", "appendleft", "add", "extend", "update", "setdefault", "pop"})
_GLOBAL_LOADS: Final = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
_VARIADIC: Final = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS
_QUERY_VARIABLE: Final = re.compile(r"(?<!\w)@\s*([^\W\d]\w*(?:\.\w+)*)")


class Facts(NamedTuple):
    """They include the code of nested functions and comprehensions."""

    digest: str
    paths: tuple[Path, ...]
    rebound: frozenset[str]
    """Global and closure variables that the code assigns."""
    modified: frozenset[str]
    """Global and closure variables whose objects the code changes: `log.append(x)`, `counts[x] += 1`."""
    only_forwards: bool
    """It takes only `*args, **kwargs`, and does nothing with them but pass them on."""
    prepends: int
    """How many arguments it puts before its `*args` in a call."""
    words: frozenset[str]
    """Its strings, and the names of its globals, attributes and imports."""
    consulted: frozenset[str]
    """Global variables that it uses in another way than to change their objects."""
    stored: frozenset[str]
    """Attributes and str keys, of any object, that it assigns or whose objects it changes."""
    tallied: frozenset[str]
    """Attributes that it uses as counters or logs: `self.calls += 1`, `self.log.append(x)`."""
    assigned: frozenset[Path]
    """Attributes below global variables that it assigns: `state.db.calls += 1`."""
    unpacked: frozenset[str]
    """Global variables that it passes as `**name`."""
    annotations: frozenset[str]
    """The annotations of nested functions and classes, as text under `from __future__ import annotations`."""


def digest(data: str | bytes, size: int = 16) -> str:
    data = data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data
    return hashlib.blake2b(data, digest_size=size).hexdigest()


def _constant(value: object) -> str:
    if isinstance(value, CodeType):
        return facts_of(value).digest
    if isinstance(value, tuple):
        return f"({','.join(map(_constant, value))})"
    if isinstance(value, frozenset):
        return f"{{{','.join(sorted(map(_constant, value)))}}}"
    # `repr` refuses very long integers.
    return hex(value) if type(value) is int else repr(value)


def _modifies(following: list[dis.Instruction]) -> bool:
    """Whether these two instructions change the object that was loaded just before them."""
    match [instruction.opname for instruction in following]:
        case ["LOAD_ATTR", _]:
            return following[0].argval in _MUTATORS
        case ["STORE_ATTR", _] | ["COPY", "LOAD_ATTR"]:
            return True
        case [first, "STORE_SUBSCR" | "COPY"]:
            return first.startswith("LOAD_")
    return False


def _assigned_attribute(following: list[dis.Instruction]) -> str | None:
    """The attribute that these two instructions assign in the object that was loaded just before them."""
    match [instruction.opname for instruction in following]:
        case ["STORE_ATTR", _]:
            return str(following[0].argval)
        case ["COPY", "LOAD_ATTR"]:
            return str(following[1].argval)
    return None


def _stored(instructions: list[dis.Instruction]) -> Iterator[str]:
    for at, (instruction, following) in enumerate(pairwise(instructions)):
        operation, name = instruction.opname, instruction.argval
        is_key = operation == "LOAD_CONST" and following.opname in ("STORE_SUBSCR", "COPY")
        is_changed = operation == "LOAD_ATTR" and _modifies(instructions[at + 1 : at + 3])
        if isinstance(name, str) and (operation == "STORE_ATTR" or is_key or is_changed):
            yield name


def _tallied(instructions: list[dis.Instruction]) -> Iterator[str]:
    for before, load, after in zip(instructions, instructions[1:], instructions[2:], strict=False):
        is_log = after.opname == "LOAD_ATTR" and after.argval == "append"
        if load.opname == "LOAD_ATTR" and (before.opname == "COPY" or is_log):
            yield load.argval


def _only_forwards(code: CodeType, instructions: list[dis.Instruction]) -> bool:
    if code.co_argcount or code.co_kwonlyargcount or code.co_flags & _VARIADIC != _VARIADIC:
        return False
    args, kwargs = code.co_varnames[:2]

    def uses() -> Iterator[tuple[object, str]]:
        for instruction, following in pairwise(instructions):
            if "FAST" in instruction.opname:
                names = instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval]
                yield from ((name, following.opname) for name in names if name in (args, kwargs))

    is_captured = args in code.co_cellvars or kwargs in code.co_cellvars
    return not is_captured and set(uses()) == {(args, "BUILD_MAP"), (kwargs, "DICT_MERGE")}


def _prepends(code: CodeType, instructions: list[dis.Instruction]) -> int:
    if not code.co_flags & inspect.CO_VARARGS:
        return 0
    args = code.co_varnames[code.co_argcount + code.co_kwonlyargcount]
    for build, load, extend in zip(instructions, instructions[1:], instructions[2:], strict=False):
        if (build.opname, load.argval, extend.opname) == ("BUILD_LIST", args, "LIST_EXTEND"):
            return build.arg or 0
    return 0


def _query_paths(code: CodeType) -> set[Path]:
    """The global variables that pandas looks up for `frame.query("score > @config.threshold")` and `eval`."""
    if "query" not in code.co_names and "eval" not in code.co_names:
        return set()
    constants = [one for value in code.co_consts for one in (value if type(value) is tuple else [value])]
    names = _QUERY_VARIABLE.findall("\n".join(one for one in constants if isinstance(one, str)))
    local = {*code.co_varnames, *code.co_cellvars, *code.co_freevars}
    return {path for name in names if (path := tuple(name.split(".")))[0] not in local}


def _postponed_annotations(code: CodeType, instructions: list[dis.Instruction]) -> set[str]:
    if not code.co_flags & __future__.annotations.compiler_flag:
        return set()
    if code.co_name == "__annotate__":
        # It builds a dict of names and annotations.
        constants = [one.argval for one in instructions if one.opname == "LOAD_CONST"]
        return set([text for text in constants if type(text) is str][1::2])
    stores = (text for text, table in pairwise(instructions) if table.argval == "__annotations__")
    return {text.argval for text in stores if text.opname == "LOAD_CONST" and type(text.argval) is str}


@lru_cache(FINGERPRINT_CACHE_ENTRIES)
def facts_of(code: CodeType) -> Facts:
    instructions = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    paths = _query_paths(code)
    rebound: set[str] = set()
    modified: set[str] = set()
    consulted = {path[0] for path in paths}
    stored, tallied = set(_stored(instructions)), set(_tallied(instructions))
    assigned, unpacked = set[Path](), set[str]()
    annotations = _postponed_annotations(code, instructions)
    words = {*code.co_names, *(value for value in code.co_consts if isinstance(value, str))}
    for at, instruction in enumerate(instructions):
        operation, name = instruction.opname, instruction.argval
        if operation in _GLOBAL_LOADS:
            loads = takewhile(lambda one: one.opname == "LOAD_ATTR", instructions[at + 1 : at + 8])
            paths.add(path := (name, *(load.argval for load in loads)))
            if attribute := _assigned_attribute(instructions[at + len(path) : at + len(path) + 2]):
                assigned.add((*path, attribute))
            following = instructions[at + 1 : at + 3]
            if following[0].opname == "DICT_MERGE":
                unpacked.add(name)
            if not _modifies(following) or following[0].argval in ("pop", "setdefault"):
                consulted.add(name)
        if operation in ("STORE_GLOBAL", "STORE_DEREF"):
            rebound.add(name)
        elif operation in ("LOAD_GLOBAL", "LOAD_DEREF") and _modifies(instructions[at + 1 : at + 3]):
            modified.add(name)
    for nested in (facts_of(value) for value in code.co_consts if isinstance(value, CodeType)):
        paths.update(nested.paths)
        rebound |= nested.rebound
        modified |= nested.modified
        words |= nested.words
        consulted |= nested.consulted
        stored |= nested.stored
        tallied |= nested.tallied
        assigned |= nested.assigned
        unpacked |= nested.unpacked
        annotations |= nested.annotations
    counts = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags & _VARIADIC
    names = code.co_names, code.co_varnames, code.co_freevars
    text = repr((code.co_code, code.co_exceptiontable, counts, names, _constant(code.co_consts)))
    forwards, prepends = _only_forwards(code, instructions), _prepends(code, instructions)
    return Facts(
        digest(text),
        tuple(sorted(paths)),
        frozenset(rebound),
        frozenset(modified),
        forwards,
        prepends,
        frozenset(words),
        frozenset(consulted),
        frozenset(stored),
        frozenset(tallied & stored),
        frozenset(assigned),
        frozenset(unpacked),
        frozenset(annotations),
    )
