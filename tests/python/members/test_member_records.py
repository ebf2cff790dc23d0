from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peercore import Identity
from peercore.members import records

KEPT = (Path(__file__).parents[2] / "data/member_record_1.bin").read_bytes()
KEY = Identity.create()


def test_a_kept_record_opens():
    assert records.verify(KEPT)[2:7] == (5, 6, b"12345678", ["tcp://192.0.2.1:7400"], {"hub": True})


@given(st.integers(0, len(KEPT) - 1), st.binary(max_size=4))
def test_a_changed_record_is_refused(at, replacement):
    with suppress(ValueError):
        assert records.verify(KEPT[:at] + replacement + KEPT[at + 1 :]).signed == KEPT


@pytest.mark.parametrize("content", [(2**32, bytes(8), []), (1, b"", []), (1, bytes(8), ["a"] * 33)])
def test_fields_out_of_range_are_refused(content):
    with pytest.raises(ValueError, match="out of range"):
        records.verify(records.sign(KEY, 1, *content, {}).signed)


def test_the_largest_sections_leave_room_for_the_longest_addresses():
    addresses = records.fitting([f"{number:512}" for number in range(40)] + ["relay://hub:1"])
    sections = records.checked_copy({"a": bytes(1_031_670)})
    assert "relay://hub:1" in records.verify(records.sign(KEY, 2**62, 2**31, bytes(8), addresses, sections).signed)[5]
