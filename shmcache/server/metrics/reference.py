"""`python -m shmcache.server.metrics.reference` prints the table of docs/reference/metrics.md."""

from collections.abc import Iterable

from .families import FAMILIES, LABELS, Family


def reference(families: Iterable[Family] = FAMILIES) -> str:
    """The table of docs/reference/metrics.md."""
    lines = ["| metric | labels | `stats --json` | kind | meaning |", "| --- | --- | --- | --- | --- |"]
    extra = {"info": ("name", "version"), "role": ("role",), "link_state": ("state",), "aof_state": ("state",), "command_duration_seconds": ("family", "quantile")}
    extra["command_latency_seconds"] = ("family", "le")
    for family in families:
        labels = ", ".join((*LABELS[family.scope], *extra.get(family.name, ())))
        field = family.key and f"`{family.key}`"
        lines.append(f"| `{family.exposed}` | {labels} | {field} | {family.kind} | {family.meaning} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    print(reference(), end="")
