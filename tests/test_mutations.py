"""The stored mutations still apply. `scripts/mutate` shows that tests catch them."""

import ast

import pytest

from tests.support.checkout import ROOT
from tests.support.mutations import QUICK_SHARE_MIN, is_in_quick_list, stored_mutations

MUTATIONS = stored_mutations()


def exists(test):
    file, *names = test.partition("[")[0].split("::")
    return (ROOT / file).is_file() and (not names or f"def {names[-1]}(" in (ROOT / file).read_text())


@pytest.mark.parametrize("name", MUTATIONS)
def test_a_mutation_applies_and_its_test_exists(name):
    source = MUTATIONS[name].source()
    if not MUTATIONS[name].is_rust:
        ast.parse(source)
    assert exists(MUTATIONS[name].test)


def test_the_quick_list_has_the_tests_of_most_mutations():
    """CI does not run `--quick`, so it would not notice a renamed test either."""
    assert not [test for test in (ROOT / "tests/quick.txt").read_text().splitlines() if not exists(test)]
    assert sum(is_in_quick_list(one.test) for one in MUTATIONS.values()) >= QUICK_SHARE_MIN * len(MUTATIONS)
