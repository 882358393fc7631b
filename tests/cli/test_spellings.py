"""Every duration accepts units, and every switch of `serve` accepts a value."""

import re

import pytest
import typer

from shmcache.cli.app import build
from shmcache.cli.reference import commands
from shmcache.config import OPTIONS, load
from shmcache.errors import ConfigError

ROOT = typer.main.get_command(build())
COMMANDS = dict(commands(ROOT))
DURATIONS = [option for option in OPTIONS if option.unit in ("ms", "s")]
NUMBERS_OF_SECONDS = [
    (words, option)
    for words, command in COMMANDS.items()
    for option in command.params
    if isinstance(option.default, int | float | None)
    and not option.metavar
    and re.search(r"(?i)\bseconds\b", " ".join([*option.opts, option.help or ""]))
    and "Unix" not in option.help
]


def parsed(words, *arguments, is_partial=False):
    return COMMANDS[words].make_context(words, list(arguments), resilient_parsing=is_partial).params


def value_of(config, option):
    return getattr(getattr(config, option.group), option.name)


def test_durations_of_the_configuration_take_units_from_every_source(tmp_path):
    assert {"ack_timeout", "resp_timeout", "failover_after"} <= {option.name for option in DURATIONS}
    file = tmp_path / "shmcache.toml"
    for option in DURATIONS:
        expected = 5 if option.unit == "s" else 5_000
        for text in ("5s", "5000ms", "5.0 s", str(expected), f"+{expected}"):
            file.write_text(f'[{option.group}]\n{option.name} = "{text}"')
            for config in (
                load({option.name: text}, environ={}),
                load(environ={option.env: text}),
                load(config_file=str(file), environ={}),
            ):
                assert value_of(config, option) == expected, (option.name, text)
        with pytest.raises(ConfigError, match=f"{option.name}: expected a duration"):
            load({option.name: "5 weeks"}, environ={})


@pytest.mark.parametrize(
    "written",
    ["1795543200", '"1795543200"', "1795543200.0", "1795543200000", "2026-11-24T19:00:00+01:00"],
)
def test_a_time_in_a_file_needs_no_quotes(tmp_path, written):
    file = tmp_path / "shmcache.toml"
    file.write_text(f"[persistence]\nuntil = {written}")
    flag = load({"until": "2026-11-24T18:00:00Z"}, environ={})
    assert load(config_file=str(file), environ={}).persistence.until == flag.persistence.until


def test_a_duration_is_not_rounded_to_another_meaning():
    assert load({"ack_timeout": "1.005s"}, environ={}).replication.ack_timeout == 1_005
    # As 0, it would mean no timeout.
    with pytest.raises(ConfigError, match="whole seconds"):
        load({"resp_timeout": "500ms"}, environ={})


def test_seconds_of_every_command_take_units():
    assert len(NUMBERS_OF_SECONDS) > 40
    for words, option in NUMBERS_OF_SECONDS:
        for flag in option.opts:
            attached = f"{flag}=30s" if flag.startswith("--") else f"{flag}30s"
            for arguments in ([flag, "0.5m"], [flag, "30000ms"], [flag, "30"], [attached]):
                assert parsed(words, *arguments, is_partial=True)[option.name] == 30, (words, arguments)


def test_data_are_not_rewritten():
    found = parsed("shmcache set", "--ex", "1500ms", "--", "--timeout", "5s")
    assert (found["ex"], found["key"], found["value"]) == (1.5, "--timeout", "5s")
    assert parsed("shmcache serve", "--name", "--pin", "--cold")["name"] == "--pin"


def test_switches_of_serve_take_a_value():
    for option in (option for option in OPTIONS if option.kind is bool):
        negated = f"--no-{option.flag[2:]}"
        for expected, spellings in (
            (True, [[option.flag], [option.flag, "yes"], [option.flag, "ON"], [f"{option.flag}=true"]]),
            (False, [[negated], [option.flag, "no"], [option.flag, "0"], [f"{option.flag}=false"]]),
            (False, [[negated, "yes"]]),
        ):
            for arguments in spellings:
                found = parsed("shmcache serve", *arguments, "--workers", "1")
                assert (found[option.name], found["workers"]) == (expected, "1"), arguments
    with pytest.raises(typer.BadParameter, match="yes or no"):
        parsed("shmcache serve", "--resp-protected", "never")
