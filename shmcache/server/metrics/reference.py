"""`python -m shmcache.server.metrics.reference` prints the table of docs/reference/metrics.md."""

from collections.abc import Iterable

from .families import FAMILIES, LABELS, Family


def reference(families: Iterable[Family] = FAMILIES) -> str:
    """The table of docs/reference/metrics.md."""
    lines = ["| metric | labels | `stats --json` | kind | meaning |", "| --- | --- | --- | --- | --- |"]
    extra = {"info": ("name", "version"), "role": ("role",), "link_state": ("state",), "aof_state": ("state",), "command_duration_seconds": ("family", "quantile")}
    extra["command_latency_seconds"] = ("family", "le")
    extra |= {"cluster_info": ("node_name", "primary", "standby"), "cluster_role": ("role",), "cluster_failovers": ("kind",)}
    for family in families:
        labels = ", ".join((*LABELS[family.scope], *extra.get(family.name, ())))
        field = f"`{family.key}`" if family.key and family.scope != "node" else ""
        lines.append(f"| `{family.exposed}` | {labels} | {field} | {family.kind} | {family.meaning} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    print(reference(), end="")
