"""The help texts, and the reference page that is generated from them."""

import re
from pathlib import Path

import typer

from shmcache.cli.app import build
from shmcache.cli.reference import commands, reference
from shmcache.config import OPTIONS
from tests.support.words import shmcache

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/cli.md"


def test_the_reference_page_is_current():
    assert PAGE.read_text() == reference(), "run: python -m shmcache.cli.reference > docs/reference/cli.md"


def test_each_benchmark_has_a_row_and_each_other_command_a_section():
    page = reference()
    table = page.partition("### shmcache bench\n")[2].partition("\n#")[0]
    names = {words for words, _ in commands(typer.main.get_command(build()))}
    benchmarks = {words for words in names if words.startswith("shmcache bench ")}
    assert {f"shmcache bench {name}" for name in re.findall(r"(?m)^\| `([\w-]+)", table)} == benchmarks
    assert set(re.findall(r"(?m)^### (.*)", page)) == names - benchmarks | {"shmcache bench"}


def test_each_parameter_has_a_help_text():
    texts = {
        (words, parameter.name): parameter.help
        for words, command in commands(typer.main.get_command(build()))
        for parameter in command.params
    }
    assert not [where for where, text in texts.items() if not text]


def test_a_narrow_terminal_shows_all_names_groups_and_defaults_of_serve():
    text = shmcache("serve", "--help", COLUMNS="80").stdout.decode()
    assert not [option.flag for option in OPTIONS if f"\n  {option.flag} " not in text]
    assert "\nPersistence:\n" in text
    assert text.count("Default:") == sum(bool(option.default_text) for option in OPTIONS)
