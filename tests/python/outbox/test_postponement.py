"""Which errors of a send postpone its message, and for how long."""

from datetime import UTC, datetime
from email.utils import formatdate
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import test_utils, web
from queue_files import HOUR

from peercore.errors import RateLimitExceeded, RetryLater
from peercore.pool.errors import PeerConnectError, PeerConnectTimeout, PoolSaturated, StatusError
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.queue.postponement import postponement
from peercore.services.connection_pool import WebSocketConnectionPool

CREATED = 1_800_000_000
LIFETIME_S = 1000


def delay_after(error, age=0, **changes):
    fields = {
        "created_at": datetime.fromtimestamp(CREATED, UTC),
        "expires_at": datetime.fromtimestamp(CREATED + LIFETIME_S, UTC),
        "max_retries": 5,
    }
    return postponement(SimpleNamespace(**fields | changes), error, CREATED + age)


def rate_limited(retry_after):
    return StatusError(429, headers={"Retry-After": retry_after})


@pytest.mark.parametrize("error", [CircuitBreakerOpenError(), PoolSaturated()], ids=repr)
def test_rejections_by_the_pool_back_off_with_age(error):
    assert [delay_after(error, age) for age in (-60, 0, 30, 400)] == [1, 1, 3, 10]


@pytest.mark.parametrize(
    ("header", "delay"),
    [("25", 25), ("2.5", 2.5), ("0", 1), ("nan", 1), ("", 1), ("9" * 20, 300), (formatdate(CREATED + 40), 40)],
)
def test_retry_after_is_followed_within_bounds(header, delay):
    assert delay_after(rate_limited(header)) == delay
    assert delay_after(aiohttp.ClientResponseError(None, (), status=429, headers={"retry-after": header})) == delay


@pytest.mark.parametrize(
    "error",
    [
        StatusError(429),
        StatusError(503, headers={"Retry-After": "5"}),
        PeerConnectError(),
        PeerConnectTimeout(),
        PeerNotRegisteredError(),
    ],
    ids=repr,
)
def test_other_errors_count(error):
    assert delay_after(error) is None


def test_the_delay_must_end_in_the_first_half_of_the_lifetime():
    assert delay_after(rate_limited("100"), age=399) == 100
    assert delay_after(rate_limited("100"), age=401) is None
    assert delay_after(rate_limited("100"), age=401, expires_at=None) == 100
    assert delay_after(rate_limited("100"), created_at=None) is None


def test_a_message_with_one_attempt_is_not_postponed_automatically():
    assert [delay_after(PoolSaturated(), max_retries=count) for count in (0, 1, 2)] == [None, None, 1]


def test_retry_later_applies_until_the_message_expires():
    assert delay_after(RetryLater(60), age=LIFETIME_S - 1, max_retries=1) == 60
    assert delay_after(RetryLater(60), age=LIFETIME_S) is None


def test_a_replayed_old_message_is_postponed_like_a_new_one():
    replayed_at = 30 * 24 * HOUR
    expires_at = datetime.fromtimestamp(CREATED + replayed_at + 72 * HOUR, UTC)
    assert delay_after(rate_limited("100"), age=replayed_at + 35 * HOUR, expires_at=expires_at) == 100
    assert delay_after(rate_limited("100"), age=replayed_at + 36 * HOUR, expires_at=expires_at) is None


async def test_only_the_websocket_pools_own_rate_limit_postpones():
    async def receive(request):
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        async for _ in websocket:
            pass
        return websocket

    application = web.Application()
    application.router.add_get("/", receive)
    async with test_utils.TestServer(application) as server, WebSocketConnectionPool(max_messages_per_minute=1) as pool:
        pool.register_peer("bob", f"ws://127.0.0.1:{server.port}/")
        await pool.connect("bob")
        assert await pool.send_message("bob", {})
        with pytest.raises(RateLimitExceeded) as from_pool:
            await pool.send_message("bob", {})
    with pytest.raises(RateLimitExceeded) as from_elsewhere:
        raise RateLimitExceeded
    assert (delay_after(from_pool.value), delay_after(from_elsewhere.value)) == (1, None)
