"""The delay before a retry, and the Retry-After field."""

from unittest import mock

import pytest

from peercore.pool.retry import retry_delay

NOW = 784111777.0  # 1994-11-06 08:49:37, the example of RFC 9110


def test_delays_double_up_to_30_seconds():
    assert [retry_delay(retries, 0.0, None) for retries in (0, 1, 2, 4, 5, 10**6)] == [1, 2, 4, 16, 30, 30]


@pytest.mark.parametrize(
    ("field", "delay"),
    [
        ("60", 60),
        ("61", None),
        ("2.5", 2.5),
        ("299.997", None),
        pytest.param("9" * 5000, None, id="5000 digits"),
        ("Sun, 06 Nov 1994 08:49:47 GMT", 10),
        ("Sunday, 06-Nov-94 08:49:47 GMT", 10),
        ("Sun Nov  6 08:49:47 1994", 10),
        ("Fri, 31 Dec 9999 23:59:59 GMT", None),
        *[(ignored, 1) for ignored in ("0", "-5", "1e3", ".", "1.2.3", "5, 6", "soon", "\u0665", "\udcff")],
        ("Sat, 05 Nov 1994 08:49:47 GMT", 1),
        ("Sun, 31 Nov 1994 08:49:37 GMT", 1),
        ("Sun, 06 Nov 99999999999999999999 08:49:37 GMT", 1),
    ],
)
def test_retry_after(field, delay):
    with mock.patch("time.time", return_value=NOW):
        assert retry_delay(0, 0.0, field) == delay
