import math

import pytest

from peercore.base.options import check_choice, check_int, check_seconds


def test_good_values_come_back():
    assert (check_int("n", 0, minimum=0), check_choice("side", "a", {"a"})) == (0, "a")
    assert check_seconds("wait", 0, allow_zero=True) == 0
    assert check_seconds("wait", math.inf, allow_infinite=True) == math.inf


@pytest.mark.parametrize(
    ("check", "value", "error"),
    [
        (check_int, True, TypeError),
        (check_int, "5", TypeError),
        (check_int, 0, ValueError),
        (check_seconds, "5", TypeError),
        (check_seconds, 0, ValueError),
        (check_seconds, math.nan, ValueError),
        (check_seconds, math.inf, ValueError),
        (lambda name, value: check_choice(name, value, {"a"}), [], ValueError),
    ],
)
def test_a_refusal_names_the_option_and_the_value(check, value, error):
    with pytest.raises(error, match=r"^limit must be") as raised:
        check("limit", value)
    assert str(raised.value).endswith(f"got {value!r}")
