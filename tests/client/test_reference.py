"""The command reference is complete, current, and agrees with the server."""

import itertools
import re
from collections.abc import Iterator
from pathlib import Path

from shmcache._engine import COMMANDS, OTHERS
from shmcache.cli.bench.common.region import engine
from shmcache.errors import ResponseError
from shmcache.protocol.differences import DIFFERENCES
from shmcache.protocol.reference import ROWS, page
from shmcache.protocol.wire.codec import decode_results, encode_commands

Forms = list[tuple[str, ...]]


def forms(syntax: str) -> Forms:
    """Every argument list that the syntax allows, with up to two repetitions."""
    tokens = iter(re.findall(r"[][()|]|[^][()|\s]+", syntax))
    return _choice(tokens, "")


def _choice(tokens: Iterator[str], end: str) -> Forms:
    alternatives: list[list[Forms]] = [[]]
    while (token := next(tokens, "")) != end:
        assert token not in ("", "]", ")"), "unbalanced brackets"
        items = alternatives[-1]
        if token == "|":
            alternatives.append([])
        elif token == "...":
            repeated = _joined(items) if end == "]" else items[-1]
            items.append([(), max(repeated, key=len)])
        elif token == "[":
            items.append([(), *_choice(tokens, "]")])
        else:
            items.append(_choice(tokens, ")") if token == "(" else [(token,)])
    return [form for items in alternatives for form in _joined(items)]


def _joined(items: list[Forms]) -> Forms:
    return [sum(parts, ()) for parts in itertools.product(*items)]


def test_commands_page_is_current() -> None:
    assert (Path(__file__).parents[2] / "docs/reference/commands.md").read_text() == page()


def test_every_command_is_on_the_page_with_a_summary() -> None:
    text = page()
    for spec in (*COMMANDS, *OTHERS):
        assert re.fullmatch(r"[A-Z].{8,}\.", spec.summary), spec.name
        # Also where the engine and the gateway each have a row: they must agree.
        assert f"`{spec.name} {spec.syntax}".rstrip() + "`" in text, spec.name
        assert spec.summary == ROWS[spec.name].summary


def test_syntax_has_the_arity_of_the_table() -> None:
    """A command that takes arguments fails here if it has no syntax."""
    wrong = []
    for spec in (*COMMANDS, *OTHERS):
        lengths = {len(spec.name.split()) + len(form) for form in forms(spec.syntax)}
        is_fixed = spec.arity > 0 or spec.name == "QUIT"  # which ignores arguments, as in Redis
        if min(lengths) != abs(spec.arity) or is_fixed != (len(lengths) == 1):
            wrong.append((spec.name, spec.arity, sorted(lengths)))
    assert not wrong


def test_the_engine_accepts_every_documented_option() -> None:
    """Each literal word of a syntax occurs in a command that is not rejected as malformed."""
    malformed = re.compile("syntax|number of arguments|unknown|unsupported|unrecognized", re.IGNORECASE)
    engine_names = {spec.name for spec in COMMANDS}
    rejected = []
    with engine(16 << 20) as (owner, _, _):

        def accepts(name: str, form: tuple[str, ...]) -> bool:
            words = [
                *name.split(),
                *({"<type>": "u8"}.get(word, "1") if "<" in word else word for word in form),
            ]
            # Stream commands may look for their key before they read their options.
            commands = [["FLUSHALL"], *([["XGROUP", "CREATE", "1", "1", "0", "MKSTREAM"]] * (name[0] == "X"))]
            encoded = [[word.encode() for word in command] for command in (*commands, words)]
            result = decode_results(owner.execute(encode_commands(encoded)))[-1]
            return not (isinstance(result, ResponseError) and malformed.search(str(result)))

        for name, spec in ROWS.items():
            if name.split()[0] in engine_names - {"MEMORY"} and "<subcommand>" not in spec.syntax:
                candidates = sorted(forms(spec.syntax), key=len)
                for word in {word for form in candidates for word in form if "<" not in word}:
                    if not any(accepts(name, form) for form in candidates if word in form):
                        rejected.append((name, word))
    assert not rejected


def test_differences_name_commands_that_exist() -> None:
    assert {name for names, _ in DIFFERENCES for name in names.split(", ")} <= ROWS.keys()
