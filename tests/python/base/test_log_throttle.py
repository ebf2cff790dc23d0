from peercore.base.log_throttle import LogThrottle


def test_lines_beyond_the_bound_are_counted_and_reported_with_the_next_admitted_one():
    times = iter([0, 1, 2, 9, 10, 11, 12])
    throttle = LogThrottle(2, 10, lambda: next(times))
    assert [throttle.admit() for _ in range(7)] == [0, 0, None, None, 2, 0, None]
