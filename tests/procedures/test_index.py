"""The headings and tests that tests/procedures.txt names exist."""

import re

from tests.test_docs import ROOT, anchor


def test_each_heading_and_function_exists():
    for line in (ROOT / "tests/procedures.txt").read_text().splitlines():
        if line.startswith("#"):
            continue
        place, test = line.partition(" #")[0].split()
        page, heading = place.split("#")
        text = (ROOT / "docs/operations" / page).read_text()
        assert heading in map(anchor, re.findall(r"^#+ (.*)$", text, re.MULTILINE)), line
        if test != "-":
            path, function = test.split("::")
            assert f"def {function}(" in (ROOT / path).read_text(), line
