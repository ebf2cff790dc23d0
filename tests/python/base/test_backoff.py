import pytest

from peercore.base.backoff import backoff_delay


def test_delays_grow_to_the_maximum():
    assert [backoff_delay(n, 1, 5) for n in range(4)] == [1, 2, 4, 5]
    assert backoff_delay(2, 1, 60, multiplier=3) == 9


@pytest.mark.parametrize("retries", [2000, 10**400])
def test_no_number_of_retries_overflows(retries):
    assert backoff_delay(retries, 1, 5) == 5
    assert backoff_delay(retries, 0, 5) == 0


def test_jitter_spreads_both_ways_also_at_the_maximum():
    assert [backoff_delay(9, 1, 10, jitter=0.2, random=lambda r=r: r) for r in (0, 0.5, 1)] == [8, 10, 12]
    assert len({backoff_delay(0, 1, 10, jitter=0.2) for _ in range(5)}) > 1
