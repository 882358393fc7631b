"""Nearly every test function runs without `--long`."""

from pathlib import Path

LONG_ONLY_MAX = 20


def test_few_functions_run_only_with_long_and_each_has_a_reason(long_only):
    """It judges the collected tests, so it needs a run of the whole suite."""
    assert not [function for function, reason in long_only.items() if not reason]
    assert len(long_only) <= LONG_ONLY_MAX, sorted(long_only)


def test_no_helper_applies_the_mark_alone():
    """`scripts/test --slow` looks for these tests only in the test modules that spell out the mark."""
    helpers = [path for path in Path(__file__).parent.rglob("*.py") if not path.name.startswith("test_")]
    assert not [path for path in helpers if "mark.alone" in path.read_text()]
