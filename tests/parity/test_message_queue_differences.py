"""The list of known differences is true: every scenario gives what the list says, on each side."""

import pytest
import virtual_time
from message_queue_differences import DIFFERENCES, Difference
from message_queue_sides import BASELINE, NATIVE, NATIVE_V1_2, Side


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda difference: difference.topic)
def test_known_difference(difference: Difference, message_queue: Side) -> None:
    expected = {BASELINE: difference.v1_2, NATIVE: difference.native, NATIVE_V1_2: difference.compat}
    found = virtual_time.run(lambda clock: difference.scenario(message_queue, clock))
    assert found == expected[message_queue.name]


def test_every_difference_is_one() -> None:
    assert [difference.topic for difference in DIFFERENCES if difference.v1_2 == difference.native] == []
