"""Generates docs/reference/cli.md from the argument parsers.

It reads the declarations, not `--help`, whose layout depends on the terminal and on Typer's version.
"""

import itertools
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any, Final, get_args, get_origin, get_type_hints

import typer

from .app import build
from .common.topics import ORDER, TOPICS

_INTRODUCTION: Final = """\
# Command line

<!-- Generated from cli/ by `python -m shmcache.cli.reference > docs/reference/cli.md`; do not edit. -->

`shmcache COMMAND --help` (or `-h`) describes a command, and `shmcache --version` prints the version.
Options that take seconds also accept a unit: `500ms`, `10s`, `5m`, `1h`, `2d`.
See also [exit codes](#exit-codes) and [environment variables](#environment-variables).
"""

_SELECTION: Final = """\
## Selecting the instance

A command finds its instance by a `NAME` argument, `--name` or `--url`, then by `SHMCACHE_URL`, then by the
[default search](../guides/auto-start.md#which-instance). Without a name, `doctor` covers all instances
of the host. So does `status`, unless `SHMCACHE_URL` is set or the project's instance runs. Options may come
before or after arguments, and `--url` also before the command. Everything after `--` is an argument.

As in redis-cli, `-n DATABASE` comes before the first argument. There, redis-cli's other options are refused
with our equivalent. Other words with one dash, and negative numbers, are data.

If the default search chooses among several running instances, commands that read or write keys or channels
name the chosen one on stderr.

If a running instance has the name of a `stats` subcommand, such as `memory`, then `shmcache stats memory`
shows that instance, and `shmcache stats memory NAME` is the subcommand.
"""

_ENDING: Final = """\
## Output

`get` prints a `Cache` value as its `repr` and never unpickles; `get --raw` prints the stored bytes.
On a terminal, unprintable characters appear as `\\xNN`. Into pipes and files, `get`, `scan` and `exec --raw`
write them unchanged. Errors go to stderr. [Metrics](metrics.md) lists the fields of `--json`.

## Exit codes

| code | meaning |
| --- | --- |
| 0 | success |
| 1 | request refused, key not found, invalid value, failed check, or incomplete result |
| 2 | no instance, no connection, timeout, or wrong usage |
| 3 | `serve`: the instance is already running. `cluster status`: a set has no standby |
| 4 | `serve`: a second signal forced the stop |
| 5 | `serve`: the stop left [writes off the disk](../operations/persistence.md#graceful-stop) |
| 130 | interrupted by Ctrl-C |

A closed pipe (`| head -1`) ends `scan`, `log`, `subscribe`, `stats` and `top` with 0, and an export with 1.
Other commands finish their work.

## Environment variables

`serve` reads [a variable for each option](configuration.md). The other commands read these:

| variable | meaning |
| --- | --- |
| `SHMCACHE_URL` | the instance, if the command line names none |
| `SHMCACHE_SERVER_KEY`, `SHMCACHE_CLIENT_KEY` | defaults of `--server-key` and `--client-key` |
| `SHMCACHE_CURVE` | `off` allows plain `tcp://` connections to [other hosts](../operations/security.md) |
| `REDISCLI_AUTH` | password of the Redis server that `import` reads |
| `NO_COLOR` | turns off colours |
"""

_SHARED: Final = ("instance_argument", "instance_option", "instance_url", "server_key", "client_key")
"""Parameters that most commands have. The page describes them once."""
_SUMMARISED: Final = "bench"
"""The group whose subcommands get a row each instead of a section."""
_PLACEHOLDERS: Final = {int: "N", float: "NUMBER", Path: "PATH"}
_TABLE_HEAD: Final = ("| parameter | default | meaning |", "| --- | --- | --- |")


def commands(command: Any, words: str = "shmcache") -> Iterator[tuple[str, Any]]:
    """Each command that can be run, with the words that select it."""
    if not hasattr(command, "commands"):
        yield words, command
        return
    # A hidden subcommand is what its group runs by itself, as `stats` does.
    for name, child in sorted(command.commands.items(), key=lambda item: not item[1].hidden):
        yield from commands(child, words if child.hidden else f"{words} {name}")


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _placeholder(command: Any, parameter: Any) -> str:
    if parameter.metavar:
        return str(parameter.metavar)
    if _is_argument(parameter):
        return str(parameter.name).upper() + ("..." if parameter.nargs == -1 else "")
    kind = get_type_hints(command.callback)[parameter.name]
    while get_origin(kind) is not None:
        kind = get_args(kind)[0]
    if issubclass(kind, Enum):
        return "|".join(member.value for member in kind)
    return _PLACEHOLDERS.get(kind, "TEXT")


def _syntax(command: Any, parameter: Any) -> str:
    if _is_argument(parameter):
        return _placeholder(command, parameter)
    flags = " / ".join(filter(None, (", ".join(parameter.opts), *parameter.secondary_opts)))
    return flags if parameter.is_flag else f"{flags} {_placeholder(command, parameter)}"


def _default(parameter: Any) -> str:
    value = parameter.default
    if parameter.required:
        return "required"
    if parameter.secondary_opts and value is not None:
        return f"`{(parameter.opts if value else parameter.secondary_opts)[0]}`"
    if value is None or value is False or value == "":
        return ""
    return f"`{value:g}`" if isinstance(value, float) else f"`{getattr(value, 'value', value)}`"


def _row(command: Any, parameter: Any) -> str:
    meaning = " ".join((parameter.help or "").split())
    # Typer releases that are built on Click keep the range in the parameter's type.
    limits = getattr(parameter, "type", parameter)
    for word, name in (("Minimum", "min"), ("Maximum", "max")):
        if (limit := getattr(limits, name, None)) is not None:
            meaning += f" {word}: {limit}."
    if parameter.envvar:
        meaning += f" Variable: `{parameter.envvar}`."
    cells = f"`{_syntax(command, parameter)}`", _default(parameter), meaning
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def _usage(words: str, command: Any) -> str:
    for parameter in command.params:
        if parameter.required:
            words += f" {_syntax(command, parameter)}"
        elif _is_argument(parameter):
            words += f" [{_syntax(command, parameter)}]"
    return words + (" [OPTIONS]" if command.params else "")


def _group(parameter: Any) -> str:
    """The configuration group of an option of `serve`; empty for other parameters."""
    return str(parameter.rich_help_panel or "")


def _section(words: str, command: Any) -> Iterator[str]:
    yield from (f"### {words}", "", f"    {_usage(words, command)}", "", " ".join(command.help.split()), "")
    ungrouped = [parameter for parameter in command.params if not _group(parameter)]
    if own := [parameter for parameter in ungrouped if parameter.name not in _SHARED]:
        yield from (*_TABLE_HEAD, *(_row(command, parameter) for parameter in own), "")
    if shared := [each for each in ungrouped if each.name in _SHARED and not _is_argument(each)]:
        flags = ", ".join(f"`{parameter.opts[0]}`" for parameter in shared)
        yield from (f"[Shared options](#selecting-the-instance): {flags}.", "")
    if grouped := list(filter(_group, command.params)):
        yield from ("| group | options |", "| --- | --- |")
        for group, options in itertools.groupby(grouped, _group):
            flags = ", ".join(f"`{option.opts[0]}`" for option in options)
            yield f"| [{group}](configuration.md#{group}) | {flags} |"
        yield ""


def _summary(words: str, group: Any) -> Iterator[str]:
    """One section for all subcommands of a group, without their options."""
    yield from (f"### {words}", "", f"    {words} COMMAND [OPTIONS]", "")
    yield from (f"`{words} COMMAND --help` lists a command's options.", "")
    yield from ("| command | purpose |", "| --- | --- |")
    for name, command in sorted(group.commands.items()):
        required = (_syntax(command, parameter) for parameter in command.params if parameter.required)
        yield f"| `{' '.join((name, *required))}` | {' '.join(command.help.split())} |"
    yield ""


def reference() -> str:
    """The text of docs/reference/cli.md."""
    root: Any = typer.main.get_command(build())
    assert sorted(ORDER) == sorted(root.commands), "each command belongs to one of TOPICS"
    found = {name: dict(commands(root.commands[name], f"shmcache {name}")) for name in ORDER}
    found[_SUMMARISED] = {f"shmcache {_SUMMARISED}": root.commands[_SUMMARISED]}

    lines = [_INTRODUCTION, "| topic | commands |", "| --- | --- |"]
    for topic, names in TOPICS.items():
        listed = (words for name in names.split() for words in found[name])
        links = (f"[`{words.partition(' ')[2]}`](#{words.replace(' ', '-')})" for words in listed)
        lines.append(f"| {topic} | {', '.join(links)} |")

    lines += ["", _SELECTION, *_TABLE_HEAD]
    top = root.commands["top"]
    lines += [_row(top, parameter) for name in _SHARED for parameter in top.params if parameter.name == name]

    lines += ["", "## Commands", ""]
    variables: dict[str, str] = {}
    for words, command in itertools.chain.from_iterable(map(dict.items, found.values())):
        lines += _summary(words, command) if words in found[_SUMMARISED] else _section(words, command)
        variables |= {each.envvar: each.opts[0] for each in command.params if each.envvar}
    rows = (f"| `{name}` | default of `{flag}`, where noted above |\n" for name, flag in variables.items())
    return "\n".join([*lines, _ENDING]) + "".join(rows)


if __name__ == "__main__":
    print(reference(), end="")
