"""The groups of commands in `shmcache --help` and in docs/reference/cli.md."""

import re
from typing import Any, Final

from typer.core import TyperGroup

from .help_text import WholeWords

TOPICS: Final = {
    "[Running an instance](../operations/running.md)": "serve stop restart",
    "Reading and writing data": "get set del scan exec publish subscribe",
    "[Monitoring](../operations/monitoring.md)": "status stats top page history log",
    "[Troubleshooting](../operations/troubleshooting.md#doctor)": "doctor",
    "[Replication](../operations/replication.md)": "replicas replicate promote demote switchover verify",
    "[Clusters](../operations/cluster.md)": "cluster",
    "[Backups](../operations/persistence.md), [import and export](../operations/import-export.md)": (
        "snapshot aof import"
    ),
    "[CURVE and encryption keys](../operations/security.md)": "keys",
    "[Benchmarks](benchmarks.md)": "bench",
}
"""Title, with its links for the reference page -> commands."""
ORDER: Final = " ".join(TOPICS.values()).split()
_NAME_CELLS: Final = max(map(len, ORDER))


def _show_in_full(command: Any) -> None:
    """Keep the help from shortening a command's summary, and let it wrap a list of defaults."""
    command.short_help = command.short_help or " ".join((command.help or "").partition("\n\n")[0].split())
    for parameter in command.params:
        if isinstance(parameter.default, str) and "," in parameter.default and parameter.show_default is True:
            parameter.show_default = parameter.default.replace(",", ", ")
    for subcommand in getattr(command, "commands", {}).values():
        _show_in_full(subcommand)


class ByTopic(WholeWords, TyperGroup):
    """The root command, whose help has a section for each topic."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        _show_in_full(self)

    def list_commands(self, ctx: Any) -> list[str]:
        return sorted(self.commands, key=ORDER.index)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        for title, names in TOPICS.items():
            commands = [(name, self.commands[name]) for name in names.split() if name in self.commands]
            rows = [(name.ljust(_NAME_CELLS), one.short_help or "") for name, one in commands]
            if rows:
                with formatter.section(re.sub(r"\[(.*?)\]\(.*?\)", r"\1", title)):
                    formatter.write_dl(rows)
