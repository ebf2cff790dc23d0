"""The comparison of an Origin header with a Host header."""

import pytest

from peercore.wire.origins import names_host


@pytest.mark.parametrize(
    ("origin", "host", "expected"),
    [
        ("https://app.example", "APP.example", True),
        ("https://app.example", "app.example:443", True),
        ("http://[::1]:8765", "[::1]:8765", True),
        ("http://app.example:8000", "app.example:8765", False),
        ("http://app.example@other.example", "app.example", False),
        ("http://\xff", "\xff", False),
        ("null", "null", False),
        ("", "", False),
    ],
)
def test_an_origin_names_a_host_with_the_same_name_and_port(origin: str, host: str, expected: bool) -> None:
    assert names_host(origin, host) is expected
