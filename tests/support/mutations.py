"""The stored mutations of `tests/mutations.toml`."""

import tomllib
from dataclasses import dataclass

from tests.support.checkout import ROOT

QUICK_SHARE_MIN = 0.75


@dataclass(frozen=True)
class Mutation:
    name: str
    promise: str
    file: str
    old: str
    new: str
    test: str = ""

    @property
    def is_rust(self) -> bool:
        return self.file.endswith(".rs")

    def source(self) -> str:
        """The file's text with the fault."""
        text = (ROOT / self.file).read_text()
        assert text.count(self.old) == 1, f"{self.name}: `old` must occur exactly once in {self.file}"
        return text.replace(self.old, self.new)


def stored_mutations() -> dict[str, Mutation]:
    tables = tomllib.loads((ROOT / "tests/mutations.toml").read_text())
    return {name: Mutation(name, **fields) for name, fields in tables.items()}


def is_in_quick_list(test: str) -> bool:
    names = {test, test.partition("[")[0], test.partition("::")[0]}
    return not names.isdisjoint((ROOT / "tests/quick.txt").read_text().splitlines())
