"""A cache with room evicts nothing and refuses nothing, whatever the writes and the number of workers.

`TESTS_SEED` chooses the steps, and `MEMORY_ROUNDS` the length of a run.
"""

import os

import pytest

from tests.support.memory_oracle import SHARE_BYTES, memory_oracle, patient_instance
from tests.support.real_redis import real_redis
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

ROUNDS = int(os.environ.get("MEMORY_ROUNDS") or scaled(1, 20))


@pytest.mark.slow
@pytest.mark.timeout(300 * ROUNDS)
@pytest.mark.parametrize(
    ("workers", "policy"),
    [
        (1, "allkeys-density"),
        (8, "allkeys-density"),
        (8, "noeviction"),
        *scaled([], [(32, "allkeys-lru")]),
        pytest.param(1, "noeviction", marks=pytest.mark.long),
        pytest.param(8, "volatile-ttl", marks=pytest.mark.long),
        pytest.param(32, "noeviction", marks=pytest.mark.long),
    ],
)
def test_random_writes_below_85_percent_equal_redis(redis_server_program, workers, policy):
    with (
        real_redis(redis_server_program, "--rdbcompression", "no") as reference,
        patient_instance(workers, workers * SHARE_BYTES, policy=policy) as instance,
        memory_oracle(instance, reference.port, run_seed()) as oracle,
    ):
        faults = [oracle.kill_a_worker, oracle.stop_a_worker if workers > 1 else oracle.step]
        for _ in range(ROUNDS):
            for event in (oracle.add_ballast, *faults):
                event()
                for _ in range(4):
                    oracle.step()
            oracle.check_all()
            oracle.flush()
            for _ in range(2):
                oracle.step()
