"""The groups of commands in `shmcache --help` and in docs/reference/cli.md."""

import re
from typing import Any, Final

from typer.core import TyperGroup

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


def _wrap_defaults(command: Any) -> None:
    """Show lists with spaces, because the help cuts off a word that is wider than its column."""
    for parameter in command.params:
        if isinstance(parameter.default, str) and "," in parameter.default and parameter.show_default is True:
            parameter.show_default = parameter.default.replace(",", ", ")
    for subcommand in getattr(command, "commands", {}).values():
        _wrap_defaults(subcommand)


class ByTopic(TyperGroup):
    """The root command, whose help has a panel for each topic."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        _wrap_defaults(self)

    def list_commands(self, ctx: Any) -> list[str]:
        return sorted(self.commands, key=ORDER.index)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        commands: dict[str, Any] = dict(self.commands)
        for title, names in TOPICS.items():
            for name in commands.keys() & names.split():
                commands[name].rich_help_panel = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", title)
        super().format_help(ctx, formatter)
