"""What only the shm:// store has: its files, and workers that are killed."""

import hashlib
import mmap
import os
import random
import signal
import time
from pathlib import Path

import pytest
from limiter_stores import limiter_on, shared_memory, shm_files
from manual_clock import ManualClock

from peercore.base.shared_memory import path_of

SAMPLE = Path(__file__).parents[2] / "data/limiter/shm_v1.bin"


@pytest.fixture
def store():
    with shared_memory() as url:
        yield url


def test_the_file_is_private_keeps_its_size_and_outlives_its_limiter(store):
    limiter = limiter_on(store, 2, name="a", max_buckets=100)
    (path,) = shm_files(store)
    before = path.stat()
    assert limiter.check_many_now(map(str, range(1000))) == [True] * 1000
    assert (limiter.evicted, len(limiter._buckets)) == (900, 100)
    assert (path.stat().st_size, before.st_mode & 0o777) == (before.st_size, 0o600)
    del limiter
    later = limiter_on(store, 2, name="a", max_buckets=5)
    assert later.max_buckets == 100
    assert [later.check_now(key)[1]["remaining"] for key in ("999", "0")] == [0, 1]


def test_a_raised_max_buckets_that_the_file_ignores_is_reported_once(store, caplog):
    for max_buckets in (100, 100, 5):
        limiter_on(store, name="a", max_buckets=max_buckets)
    assert caplog.messages == []
    assert [limiter_on(store, name="a", max_buckets=2000).max_buckets for _ in range(2)] == [100, 100]
    (message,) = caplog.messages
    (path,) = shm_files(store)
    assert all(part in message for part in ("max_buckets=2000", "100 buckets", str(path)))


async def test_cleanup_and_the_view_of_buckets_reach_the_file(store):
    clock = ManualClock()
    first, second = (limiter_on(store, 10, 60, name="a", clock=clock) for _ in range(2))
    first.check_many_now(["a", "b"])
    first._buckets["a"].tokens = -1000.0
    assert second._buckets["a"].tokens == -1000.0
    clock.advance(601)
    assert await second._cleanup_old_buckets() == 1
    assert ("a" in first._buckets, "b" in first._buckets) == (True, False)
    with pytest.raises(TypeError, match="cannot be listed"):
        list(first._buckets)


def install(store, contents):
    path = Path(path_of(f"{store.removeprefix('shm://')}.{hashlib.sha256(b'a').hexdigest()[:32]}"))
    path.touch(0o600)
    path.write_bytes(contents)
    return path


def test_a_file_of_version_1_opens(store):
    install(store, SAMPLE.read_bytes())
    limiter = limiter_on(store, name="a", clock=lambda: 1000.0)
    assert [limiter.check_now(key)[1]["remaining"] for key in ("a", "é😀", ("a", 1), "new")] == [8, 7, 6, 9]


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda sample: b"hello", "too short"),
        (lambda sample: b"x" * len(sample), "not a table of token buckets"),
        (lambda sample: sample[:-68], "damaged"),
        (lambda sample: sample[:68] + b"\2" + sample[69:], "format version 2"),
    ],
)
def test_another_file_is_refused_and_left_as_it_is(store, change, text):
    contents = change(SAMPLE.read_bytes())
    path = install(store, contents)
    with pytest.raises(ValueError, match=f"{path}: .*{text}.*Remove the file"):
        limiter_on(store, name="a")
    assert path.read_bytes() == contents


def test_garbage_behind_the_header_does_no_harm(store):
    sample, chance = SAMPLE.read_bytes(), random.Random(1)
    for _ in range(200):
        install(store, sample[:92] + chance.randbytes(len(sample) - 92))
        assert limiter_on(store, name="a").check_many_now(map(str, range(20))) == [True] * 20


def test_a_file_that_others_can_write_is_refused(store):
    install(store, b"").chmod(0o666)
    with pytest.raises(PermissionError, match="mode 0600"):
        limiter_on(store, name="a")


@pytest.mark.integration
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_killed_workers_leave_no_lock_held_and_lose_no_bucket(store):
    burst, workers, kills = 10**9, 3, 60
    limiter = limiter_on(store, burst, max_buckets=2000, clock=lambda: 0.0)
    kept = [f"kept {number}" for number in range(500)]
    limiter.check_many_now(kept, 7)
    ledger = memoryview(mmap.mmap(-1, 8 * workers)).cast("Q")

    def start(number):
        if (pid := os.fork()) != 0:
            return pid
        try:
            while True:
                ledger[number] += limiter.allow_now("counted")
                limiter.allow_now(key := str(ledger[number] % 1000))
                limiter._bucket_delete(key)
        finally:
            os._exit(1)

    def kill(pid):
        os.kill(pid, signal.SIGKILL)
        assert os.waitpid(pid, 0)[1] == signal.SIGKILL

    pids = [start(number) for number in range(workers)]
    try:
        for round_ in range(kills):
            time.sleep(random.uniform(0.001, 0.01))
            kill(pids[round_ % workers])
            pids[round_ % workers] = start(round_ % workers)
    finally:
        for pid in pids:
            kill(pid)
    taken = burst - limiter._buckets["counted"].tokens
    assert 0 < sum(ledger) <= taken <= sum(ledger) + kills + workers  # each may die with one token in hand
    assert {limiter._buckets[key].tokens for key in kept} == {burst - 7}
