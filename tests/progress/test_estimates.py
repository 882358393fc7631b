"""The estimate of the time left, its text, and its word in shared memory."""

import time

import pytest

from shmcache.limits import PROGRESS_IDLE_S, PROGRESS_WINDOW_S
from shmcache.protocol.progress import Estimator, Progress
from shmcache.protocol.shm.progress import pack_progress, unpack_progress


class Run:
    """An operation of 10,000 units, with a clock of its own."""

    def __init__(self):
        self.now = 1000.0
        self.estimator = Estimator("restore", lambda: self.now)
        self.estimator.note(0, 10_000)

    def go(self, seconds, speed):
        for _ in range(int(seconds)):
            self.now += 1
            self.estimator.note(self.estimator.done + speed, 10_000)
        return self.estimator.progress()


def test_there_is_no_estimate_without_a_basis():
    run = Run()
    assert run.estimator.progress() == Progress("restore", 0.0)
    run.now += 0.01
    run.estimator.note(100, 10_000)
    assert run.estimator.progress() == Progress("restore", 0.01)
    assert Run().go(3, 0).seconds_left is None


@pytest.mark.parametrize("total", [None, 0])
def test_an_unknown_total_has_only_a_speed(total):
    run = Run()
    run.estimator.note(10, total)
    run.now += 2
    run.estimator.note(110, total)
    assert run.estimator.progress().text() == "running"
    assert run.estimator.speed() == 50


def test_a_steady_speed_gives_the_exact_time():
    assert str(Run().go(100, 42)) == "restore: 42 %, 0:02:19 left"


def test_a_wait_before_the_first_step_does_not_count():
    run = Run()
    run.go(30, 0)
    assert run.go(10, 100).seconds_left == 90


def test_the_estimate_follows_a_change_of_speed():
    run = Run()
    run.go(50, 100)
    assert run.go(PROGRESS_WINDOW_S, 10).seconds_left == 440


def test_a_stall_replaces_the_estimate_until_the_operation_continues():
    run = Run()
    before = run.go(10, 100).seconds_left
    assert run.go(PROGRESS_IDLE_S - 1, 0).seconds_left > before
    assert run.go(1, 0) == Progress("restore", 0.1, None, PROGRESS_IDLE_S)
    assert run.go(3600, 0).text() == "10 %, no progress for 1:00:10"
    assert run.go(PROGRESS_WINDOW_S + 1, 100).seconds_left == 29


def test_work_between_coarse_steps_is_no_stall():
    run = Run()
    run.estimator.note(5, 1000)
    for work in range(30):
        run.now += 1
        assert run.estimator.note(10, 1000, work)
    assert not run.estimator.note(10, 1000, 29)
    assert run.estimator.progress() == Progress("restore", 0.01, 5940, 0)


def test_a_restart_forgets_the_earlier_speed():
    run = Run()
    run.go(9, 1000)
    run.estimator.note(100, 10_000)
    assert run.estimator.progress() == Progress("restore", 0.01)
    assert run.go(10, 10).seconds_left == 980


def test_100_percent_is_the_end():
    run = Run()
    assert run.go(3, 3_333).text() == "99 %, 0:00:01 left"
    assert run.go(1, 500).text() == "100 %"


@pytest.mark.parametrize(
    "progress", [Progress("snapshot"), Progress("cleanup", 1.0, 0), Progress("download", 0.001, 86_400)]
)
def test_a_word_ages_without_its_writer(progress, monkeypatch):
    monkeypatch.setattr(time, "monotonic", lambda: 5000.5)
    word = pack_progress(progress)
    assert 0 < word < 1 << 64
    assert unpack_progress(word, 5000.5) == progress
    assert unpack_progress(word, 5060.5) == Progress(progress.operation, progress.fraction, None, 60)
    assert unpack_progress(0, 5000.5) is None
