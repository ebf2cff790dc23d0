"""Log lines about refused requests."""

from __future__ import annotations

import hashlib
import logging
import threading

import pytest
from asgi_client import ManualClock, ask, hello

from peercore.ratelimit.denial_log import DenialLog, printable
from peercore.services.rate_limiter import EndpointRateLimiter, RateLimitMiddleware

LOGGER = "services.rate_limiter"
API_KEY = "made-up-0123456789abcdefghijklmnop"


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.WARNING, LOGGER)

    def messages() -> list[str]:
        assert all(record.name == LOGGER and record.levelno == logging.WARNING for record in caplog.records)
        return [record.getMessage() for record in caplog.records]

    return messages


def test_ten_lines_then_one_with_the_number_left_out(lines):
    clock = ManualClock()
    log = DenialLog(clock=clock)
    for n in range(1000):
        log.denied(f"10.0.0.1:/{n}")
    assert lines() == [f"Rate limit exceeded for 10.0.0.1:/{n}" for n in range(10)]
    clock.now += 9.99
    log.denied("still")
    assert len(lines()) == 10
    clock.now += 0.01
    log.denied("next")
    assert lines()[10:] == [
        "Rate limit exceeded 991 more times in the last period of 10 s, not logged",
        "Rate limit exceeded for next",
    ]
    clock.now += 60.0
    log.denied("later")
    assert lines()[12:] == ["Rate limit exceeded for later"], "nothing was left out, so nothing is said"


def test_a_line_stays_one_plain_line(lines):
    DenialLog().denied("10.0.0.1:/a\r\nWARNING forged \x1b[2J\u2028\xfc\x00")
    assert lines() == ["Rate limit exceeded for 10.0.0.1:/a\\r\\nWARNING forged \\x1b[2J\\u2028\\xfc\\x00"]


def test_a_long_key_is_cut(lines):
    DenialLog().denied("a" * 65536)
    assert lines() == ["Rate limit exceeded for " + "a" * 200 + "... (65536 characters)"]


def test_percent_signs_are_text(lines):
    DenialLog().denied("100%s %d%%")
    assert lines() == ["Rate limit exceeded for 100%s %d%%"]


def test_other_keys_than_text():
    assert printable(None) == "None"
    assert printable(("a", 1)) == "('a', 1)"
    assert printable("\udcff") == "\\udcff"


def test_silent_logger_counts_nothing(caplog):
    clock = ManualClock()
    log = DenialLog(lines=1, clock=clock)
    caplog.set_level(logging.ERROR, LOGGER)
    for _ in range(5):
        log.denied("a")
    caplog.set_level(logging.WARNING, LOGGER)
    clock.now += 60.0
    log.denied("b")
    assert [record.getMessage() for record in caplog.records] == ["Rate limit exceeded for b"]


def test_threads_write_no_more_than_one(lines):
    log = DenialLog(clock=ManualClock())
    threads = [threading.Thread(target=lambda: [log.denied("k") for _ in range(500)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(lines()) == 10


def digest(text):
    return "sha256:" + hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:16]


async def logged_client(caplog, identity, path="/"):
    """Exceed a limit with a `key_func` that returns `identity`, and return the client that the log names."""
    limits = EndpointRateLimiter(1, 1, clock=ManualClock())
    limits.set_limit("/chat/completions", 1)
    app = RateLimitMiddleware(hello, limits, key_func=lambda request: identity)
    assert [(await ask(app, path)).status for _ in range(2)] == [200, 429]
    (record,) = caplog.records
    assert record.getMessage() == f"Rate limit exceeded for {record.client}"
    return record.client


@pytest.mark.parametrize(
    "identity",
    [
        "",
        "alice",
        "k" * 20,
        "\udcff" * 21,
        pytest.param(API_KEY * 20, id="longer than a bucket key"),
        f"{API_KEY}:10.0.0.1",
        f"10.0.0.1{API_KEY}",
        f"999.0.0.1:{API_KEY}",
        f"abc::{API_KEY}",
        f"1234:{API_KEY}",
    ],
)
async def test_a_result_of_key_func_is_logged_as_a_digest(caplog, identity):
    assert await logged_client(caplog, identity) == digest(identity)


@pytest.mark.parametrize("address", ["192.0.2.1", "2001:db8::1", "[2001:db8::1]"])
@pytest.mark.parametrize("rest", [f":{API_KEY}", ":short-key", ":/chat:short-key", ":/short/key", ":1234567890:/chat"])
async def test_a_secret_after_an_address_is_logged_as_a_digest(caplog, address, rest):
    assert await logged_client(caplog, address + rest) == f"{address} {digest(address + rest)}"


@pytest.mark.parametrize(
    ("identity", "text"), [(API_KEY.encode(), API_KEY), (4711, "4711"), ((1, API_KEY), f"(1, '{API_KEY}')")]
)
async def test_an_api_key_in_another_type_is_logged_as_a_digest(caplog, identity, text):
    assert await logged_client(caplog, identity) == digest(text)


@pytest.mark.parametrize("identity", ["192.0.2.1", "2001:db8:1:2:3:4:5:abcd", "[2001:db8::1]", "::ffff:192.0.2.1"])
async def test_an_address_is_logged_in_clear(caplog, identity):
    assert await logged_client(caplog, identity) == identity


@pytest.mark.parametrize(("identity", "shown"), [("192.0.2.1", "192.0.2.1"), (API_KEY, digest(API_KEY))])
async def test_an_appended_path_stays_readable(caplog, identity, shown):
    assert await logged_client(caplog, identity, "/chat/completions") == f"{shown}:/chat/completions"


async def test_the_bucket_of_an_api_key_is_not_renamed():
    limits = EndpointRateLimiter()
    await ask(RateLimitMiddleware(hello, limits, key_func=lambda request: API_KEY))
    assert list(limits._rate_limiter._buckets) == [API_KEY]


async def test_a_default_key_without_an_address_is_logged_in_clear(lines):
    app = RateLimitMiddleware(hello, EndpointRateLimiter(1, 1, clock=ManualClock()), key_by="path")
    for _ in range(2):
        await ask(app, "/providers/translate", client=None)
    assert lines() == ["Rate limit exceeded for unknown:/providers/translate"]
