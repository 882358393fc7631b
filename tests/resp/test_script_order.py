"""One script and one input give one order of table keys, whatever ran before and wherever the script runs."""

import json

import pytest

import shmcache
from tests.support.instance import running_instance

DOCUMENT = json.dumps(
    {f"field{number}": {"id": number, "x" * number: [1], "name": "n"} for number in range(40)}
)
ORDERS = {
    "cjson": "cjson.encode(t)",
    "cmsgpack": "cmsgpack.pack(t)",
    "literal": "cjson.encode({alpha = 1, beta = 2, gamma = 3, delta = 4, epsilon = 5, [7.5] = 6})",
    "pairs": "(function() local s = '' for key in pairs(t) do s = s .. key end return s end)()",
    "next": "(next(t))",
    "library": "(function() local s = '' for key in pairs(string) do s = s .. key end return s end)()",
}
CHURN = "local t = {} for i = 1, tonumber(ARGV[1]) do t['field' .. 50 - i] = i end collectgarbage()"


@pytest.fixture(scope="module")
def client():
    with running_instance(workers=2) as instance, shmcache.connect(instance.url) as found:
        yield found


@pytest.mark.parametrize("kind", ORDERS)
def test_the_same_input_gives_the_same_order_in_every_worker(client, kind):
    script, results = f"local t = cjson.decode(ARGV[1]) return {ORDERS[kind]}", set()
    for number in range(40):
        # The keys select both workers, each of which has a Lua state of its own.
        client.eval(CHURN, 1, f"key{number}", 7 * number)
        results.add(client.eval(script, 1, f"key{number}", DOCUMENT))
    assert len(results) == 1
