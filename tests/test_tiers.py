"""Nearly every test function runs without `--long`."""

LONG_ONLY_MAX = 20


def test_few_functions_run_only_with_long_and_each_has_a_reason(long_only):
    """It judges the collected tests, so it needs a run of the whole suite."""
    assert not [function for function, reason in long_only.items() if not reason]
    assert len(long_only) <= LONG_ONLY_MAX, sorted(long_only)
