"""The lists of known differences are true: every scenario gives what its list says, on each side."""

import pytest
import registry_differences
import registry_merge_differences
from difference import Difference
from registry_sides import BASELINE, NATIVE, NATIVE_V1_2, Side

DIFFERENCES = [
    *registry_differences.DIFFERENCES,
    *registry_merge_differences.DIFFERENCES,
]


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda each: each.topic)
async def test_known_difference(difference: Difference, registry: Side) -> None:
    expected = {BASELINE: difference.v1_2, NATIVE: difference.native, NATIVE_V1_2: difference.compat}
    assert await difference.scenario(registry) == expected[registry.name]


def test_every_difference_is_one() -> None:
    assert [difference.topic for difference in DIFFERENCES if difference.v1_2 == difference.native] == []
