"""A pipeline of XADDs, which the worker merges, leaves the entries and events of single ones."""

import itertools

import pytest
import redis


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "options",
    [
        "MAXLEN ~ 130",
        "MAXLEN 130",
        "MAXLEN ~ 0",
        "MAXLEN ~ 50 LIMIT 100",
        "MINID ~ 0-150",
        "MINID ~ 9999999999999-0",
    ],
)
def test_trimming_happens_after_the_same_entries(instance, options):
    with redis.Redis(port=instance.resp_port) as client, client.pubsub() as events:
        client.flushall()
        client.config_set("notify-keyspace-events", "Kt")
        outcomes = []
        for key, sender in (("single", client), ("piped", client.pipeline(transaction=False))):
            for number in range(1, 121):
                client.xadd(key, {"n": 0}, id=f"0-{number}")
            # The events of earlier writes may still be on their way.
            client.xgroup_create(key, "start")
            events.subscribe(f"__keyspace@0__:{key}")
            while events.get_message(timeout=10)["type"] != "subscribe":
                pass
            client.xgroup_destroy(key, "start")
            for number in range(333):
                sender.execute_command("XADD", key, *options.split(), "*", "n", number)
            if sender is not client:
                assert len(set(sender.execute())) == 333
            client.xgroup_create(key, "end")
            heard = (events.get_message(timeout=10)["data"] for _ in itertools.count())
            heard = itertools.dropwhile(b"xgroup-destroy".__ne__, heard)
            entries = [fields for _, fields in client.xrange(key)]
            outcomes.append((entries, list(itertools.takewhile(b"xgroup-create".__ne__, heard))))
        client.config_set("notify-keyspace-events", "")
    assert outcomes[0] == outcomes[1]
    assert outcomes[0][1].count(b"xadd") == 333 and b"xtrim" in outcomes[0][1]
