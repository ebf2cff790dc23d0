"""The list of known differences is true: every scenario gives what the list says, on each side."""

import pytest
from difference import Difference
from message_router_differences import DIFFERENCES
from message_router_sides import BASELINE, NATIVE, NATIVE_V1_2, Side


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda each: each.topic)
async def test_known_difference(difference: Difference, message_router: Side) -> None:
    expected = {BASELINE: difference.v1_2, NATIVE: difference.native, NATIVE_V1_2: difference.compat}
    assert await difference.scenario(message_router) == expected[message_router.name]


def test_every_difference_is_one() -> None:
    assert [difference.topic for difference in DIFFERENCES if difference.v1_2 == difference.native] == []
