"""The real parser accepts the `shmcache` command lines of the user docs, also those that no test can run."""

import itertools
import re
import shlex
from pathlib import Path

import pytest
import typer

from shmcache import config
from shmcache.cli.app import build
from shmcache.cli.reference import commands
from tests.support.markdown import code_blocks, code_in, code_spans, shell_lines

ROOT = Path(__file__).resolve().parents[1]
OPERATIONS = sorted((ROOT / "docs/operations").glob("*.md"))
PAGES = [ROOT / "README.md", ROOT / "docs/tutorial.md", *OPERATIONS, *sorted(ROOT.glob("docs/guides/*.md"))]


@pytest.fixture(scope="module")
def parser():
    """The command tree. Instead of acting, `serve` validates its options and the others do nothing."""

    def validate(**given):
        values = {
            name: ",".join(each) if isinstance(each, tuple | list) else each for name, each in given.items()
        }
        config.load({name: value for name, value in values.items() if value}, environ={})

    root = typer.main.get_command(build())
    for words, command in commands(root):
        command.callback = validate if words == "shmcache serve" else lambda **_: None
    return root


def invocations(line: str) -> list[list[str]]:
    """The arguments of each `shmcache` in a line, also after a pipe, `ssh HOST` or `podman run`."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    found = []
    for _, group in itertools.groupby(lexer, lambda word: word in ("|", ";", "&&")):
        words = [word for word in group if word != "..."]
        if (
            "shmcache" in words
            and words[0] not in ("install", "usermod")
            and words[:2] != ["podman", "build"]
        ):
            found.append(words[words.index("shmcache") + 1 :])
    return found


@pytest.mark.parametrize("page", OPERATIONS, ids=lambda page: page.stem)
def test_examples_of_the_operations_pages_parse(page, parser):
    """Only configuration files and output (`text`) are exempt."""
    assert not [
        block for block in code_blocks(page) if block.language not in ("sh", "python", "yaml", "text")
    ]
    compile(code_in(page, "python"), page, "exec")
    for line in shell_lines(page):
        for arguments in invocations(line):
            parser.main(arguments, "shmcache", standalone_mode=False)


def test_command_lines_in_sentences_name_real_commands_and_options(parser):
    """They may have placeholders and lack arguments."""
    flags = {
        words: {flag for each in command.params for flag in (*each.opts, *each.secondary_opts)}
        for words, command in commands(parser)
    }
    wrong = []
    for span in (span for page in PAGES for span in code_spans(page) if re.match("shmcache [a-z]", span)):
        named = [words for words in flags if f"{span} ".startswith(f"{words} ")]
        if named:
            wrong += [(span, flag) for flag in re.findall(r"--[\w-]+", span) if flag not in flags[named[-1]]]
        elif not any(words.startswith(f"{span} ") for words in flags):
            wrong.append((span, "no such command"))
    assert not wrong
