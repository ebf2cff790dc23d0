"""The fast path and Python send the same first attempt, and make the same of its response."""

import asyncio

import aiohttp
import pytest
from pool_managers import OK, PEER, manager_for, outcome

from peercore import __version__
from peercore.base.failures import unsent
from tests.servers.scripted import ScriptedServer, answer, forever, hang, json_answer, pause, request, reset, send

pytestmark = pytest.mark.usefixtures("both_paths")


WORKING = [forever(request(), send(json_answer()))]


def typed(body, content_type):
    return answer(body, headers={"Content-Type": content_type})


# The response, the result or the error's name, and whether the fast path finishes the request without Python.
RESPONSES = {
    "JSON": (json_answer(), OK, True),
    "JSON with a charset": (typed(b"[1]", "Application/JSON; Charset=UTF-8"), [1], True),
    "JSON in Latin-1": (typed(b'"\xfc"', "application/json; charset=latin-1"), "ü", False),
    "broken JSON": (json_answer(b"{"), "JSONDecodeError", False),
    "another kind of JSON": (typed(b"[1]", "application/problem+json"), "[1]", True),
    "JSON Lines": (typed(b"1\n2\n", "application/jsonl"), "1\n2\n", False),
    "one JSON line": (typed(b"1\n", "application/jsonlines; charset=utf-8"), "1\n", False),
    "JSON lines with a hyphen": (typed(b"1\n2\n", "Application/JSON-Lines"), "1\n2\n", False),
    "a JSON sequence": (typed(b"\x1e1\n", "application/json-seq"), "\x1e1\n", False),
    "a JSON patch": (typed(b"[1]", "application/json-patch+json"), [1], False),
    "text": (typed("ü".encode(), "text/plain"), "ü", True),
    "text in Latin-1": (typed(b"\xc3\xbc", "text/plain; charset=latin-1"), "Ã¼", False),
    "broken text": (typed(b"\xff", "text/plain; charset=utf-8"), "UnicodeDecodeError", False),
    "a cookie": (json_answer(b"1", 200, {"Set-Cookie": "a=b"}), 1, True),
    "300": (json_answer(b"1", 300, {"Location": "/"}), 1, True),
    "302 without a location": (json_answer(b"1", 302), 1, False),
    "399": (json_answer(b"1", 399), 1, True),
    "400 with broken JSON": (json_answer(b"{", 400), "StatusError", False),
    "429": (json_answer(b"1", 429), "StatusError", False),
    "429 with Retry-After": (json_answer(b"1", 429, {"Retry-After": "1"}), "TooManyRequests", False),
    "499": (json_answer(b"1", 499), "StatusError", False),
    "500": (json_answer(b"1", 500), "ServerError", False),
}
FAILURES_OF_THE_PEER = ("JSONDecodeError", "UnicodeDecodeError", "ServerError")


@pytest.mark.parametrize("call", ["request", "submit"])
@pytest.mark.parametrize("name", RESPONSES)
async def test_result_metrics_and_breaker(both_paths, name, call):
    response, expected, finished_natively = RESPONSES[name]
    with ScriptedServer([forever(request(), send(response))]) as server:
        async with manager_for(server.url) as pool:
            breaker, metrics = pool._circuit_breakers[PEER], pool._metrics[PEER]
            assert await outcome(getattr(pool, call)(PEER, "GET", "/")) == expected
            failed = expected in (*FAILURES_OF_THE_PEER, "TooManyRequests")
            assert (metrics.successful_requests, metrics.failed_requests) == (not failed, failed)
            assert (metrics.avg_response_time_ms > 0) == (not failed)
            assert (breaker.failure_count, breaker._in_flight) == (expected in FAILURES_OF_THE_PEER, 0)
    assert both_paths["_perform"] or both_paths["_continue"] == (not finished_natively)


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "POST", "PATCH"])
async def test_the_request_on_the_wire(method):
    options = {"json": {"a": ["ü", None]}, "params": {"k": "ü&="}, "headers": {"accept": "a/b", "X-One": "1"}}
    with ScriptedServer([forever(request(), send(json_answer()))]) as server:
        async with manager_for(f"{server.url}/base/") as pool:
            assert await pool.request(PEER, method, "path?x=y", **options) == OK
        (sent,) = server.requests
        assert (sent.method, sent.target) == (method, "/base/path?x=y&k=%C3%BC%26%3D")
        assert sent.body == rb'{"a": ["\u00fc", null]}'
        assert sent.headers == {
            "host": f"127.0.0.1:{server.port}",
            "connection": "keep-alive",
            "keep-alive": "timeout=30",
            "accept": "a/b",
            "accept-encoding": "gzip, deflate, zstd",
            "user-agent": f"peercore/{__version__}",
            "x-one": "1",
            "content-type": "application/json",
            "content-length": str(len(sent.body)),
        }


@pytest.mark.parametrize("body", [b"", b"\x00\xff", bytes(300_000)], ids=len)
@pytest.mark.parametrize("defaults", [{}, {"Content-Type": "a/b"}])
@pytest.mark.usefixtures("delays")
async def test_bytes_are_posted_unchanged_also_by_a_retry_and_after_a_redirect(body, defaults):
    busy = answer(status=429, headers={"Retry-After": "0"})
    responses = [json_answer(), answer(status=307, headers={"Location": "/moved"}), busy, json_answer()]
    with ScriptedServer([step for each in responses for step in (request(), send(each))]) as server:
        async with manager_for(server.url, max_retries=2) as pool:
            await pool.get(PEER, "/")
            pool.register_peer(PEER, server.url, headers=defaults, max_retries=2)
            assert await pool.post(PEER, "/", data=body, headers={"Idempotency-Key": "1"}) == OK
    expected = (body, str(len(body)), defaults.get("Content-Type", "application/octet-stream"))
    sent = [(each.body, each.headers["content-length"], each.headers["content-type"]) for each in server.requests[1:]]
    assert sent == [expected] * 3


@pytest.mark.parametrize(("headers", "requests"), [({}, 2), ({"idempotency-key": "1"}, 3)])
async def test_bytes_are_sent_again_after_a_reused_connection_broke_only_with_a_key(headers, requests):
    breaks = [request(), send(json_answer()), request(), reset()]
    with ScriptedServer(breaks, [request(), send(json_answer())]) as server:
        async with manager_for(server.url, max_retries=1) as pool:
            await pool.post(PEER, "/", data=b"first")
            assert (await outcome(pool.post(PEER, "/", data=b"second", headers=headers)) == OK) == bool(headers)
    assert len(server.requests) == requests


async def test_a_request_that_was_received_still_counts_as_sent_if_its_resend_finds_nobody():
    async def respond_once_and_crash(reader, writer):
        server.close()
        await reader.readuntil(b"{}")
        writer.write(json_answer())
        await reader.readuntil(b"{}")
        writer.close()

    server = await asyncio.start_server(respond_once_and_crash, "127.0.0.1")
    async with manager_for(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as pool:
        await pool.post(PEER, "/", json={})
        for was_received in True, False:
            with pytest.raises(aiohttp.ClientConnectorError) as raised:
                await pool.post(PEER, "/", json={}, headers={"Idempotency-Key": "1"})
            assert bool(unsent.reason_of(raised.value)) != was_received


async def test_a_rejection_raises_with_its_body_once_and_leaves_the_breaker_closed():
    with ScriptedServer([forever(request(), send(json_answer(b'"expired"', 401)))]) as server:
        async with manager_for(server.url, max_retries=3, failure_threshold=1) as pool:
            with pytest.raises(aiohttp.ClientResponseError, match="401") as raised:
                await pool.get(PEER, "/")
            assert (raised.value.status, raised.value.body, len(server.requests)) == (401, b'"expired"', 1)
            assert await pool.get(PEER, "/", raise_for_status=False) == "expired"
        for options in {"compat": "v1.2"}, {"raise_for_status": False}:
            async with manager_for(server.url, options) as pool:
                assert await pool.get(PEER, "/") == "expired"


@pytest.mark.parametrize(("status", "raises"), [(399, False), (400, True)])
async def test_a_pool_that_raises_for_the_status(status, raises):
    with ScriptedServer([forever(request(), send(json_answer(b"1", status)))]) as server:
        async with manager_for(server.url, {"raise_for_status": True}) as pool:
            if raises:
                with pytest.raises(aiohttp.ClientResponseError, match=str(status)):
                    await pool.get(PEER, "/")
            else:
                assert await pool.get(PEER, "/") == 1


@pytest.mark.parametrize(
    ("of_peer", "options"),
    [(0.01, {}), (None, {"timeout": 0.01}), (None, {"timeout": aiohttp.ClientTimeout(total=0.01)})],
)
async def test_the_timeout_of_the_peer_or_the_call(of_peer, options):
    with ScriptedServer([hang()]) as server:
        async with manager_for(server.url, total_timeout=of_peer) as pool:
            with pytest.raises(asyncio.TimeoutError):
                await pool.get(PEER, "/", **options)


@pytest.mark.parametrize("compat", [None, "v1.2"])
@pytest.mark.parametrize(
    ("options", "status", "expected", "finished_natively"),
    [
        ({"raise_for_status": True}, 200, 1, True),
        ({"raise_for_status": True}, 404, "StatusError", False),
        ({"raise_for_status": False}, 404, 1, True),
        ({"allow_redirects": False}, 302, 1, True),
        ({"allow_redirects": True, "deadline": None, "raise_for_status": None}, 302, OK, False),
        ({"deadline": 60}, 200, 1, True),
        ({"retry": True}, 200, 1, True),
        ({"retry": True}, 503, OK, False),
    ],
)
@pytest.mark.usefixtures("delays")
async def test_a_keyword_hands_over_only_at_an_outcome_that_it_changes(
    both_paths, compat, options, status, expected, finished_natively
):
    first = json_answer(b"1", status, {"Location": "/moved"})
    with ScriptedServer([request(), send(first), *WORKING], WORKING) as server:
        async with manager_for(server.url, {"compat": compat}, max_retries=2) as pool:
            assert await outcome(pool.post(PEER, "/", json=[], **options)) == expected
            assert pool._metrics[PEER].successful_requests == 1
    assert both_paths["_perform"] or both_paths["_continue"] == (not finished_natively)


@pytest.mark.parametrize("method", ["GET", "DELETE", "PUT"])
@pytest.mark.parametrize(
    ("data", "body", "content_type"),
    [
        (b"", b"", "application/octet-stream"),
        (b"\xff", b"\xff", "application/octet-stream"),
        ("ü", "ü".encode(), "text/plain; charset=utf-8"),
    ],
)
async def test_data_with_any_method(method, data, body, content_type):
    with ScriptedServer(WORKING) as server:
        async with manager_for(server.url) as pool:
            assert await pool.request(PEER, method, "/") == OK  # its cached bytes must not serve the next request
            assert await pool.submit(PEER, method, "/", data=data) == OK
    assert (server.requests[1].body, server.requests[1].headers["content-type"]) == (body, content_type)


@pytest.mark.parametrize("status", [200, 404, 429])
@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ({}, {}),
        ({"json": 1, "headers": [("X-A", "1")]}, {"x-a": "1", "content-type": "application/json"}),
        ({"data": b"1", "headers": {"content-TYPE": "a/b"}}, {"content-type": "a/b"}),
    ],
)
async def test_request_full(status, options, shown):
    with ScriptedServer([request(), send(json_answer(b"[1]", status, {"Retry-After": "1"}))]) as server:
        async with manager_for(f"{server.url}/api", headers={"X-Api-Key": "secret"}) as pool:
            response = await pool.request_full(PEER, "POST", "/a", params={"n": 1}, **options)
            assert pool._metrics[PEER].successful_requests == 1
    assert (response.status, response.content, response.content_type) == (status, b"[1]", "application/json")
    assert (response.method, str(response.url), response.history) == ("POST", f"{server.url}/api/a?n=1", ())
    assert (response.headers["RETRY-AFTER"], response.request_info.headers) == ("1", shown)


async def test_a_deadline_ends_the_first_attempt():
    with ScriptedServer([hang()]) as server:
        async with manager_for(server.url, total_timeout=None, max_retries=3) as pool:
            with pytest.raises(asyncio.TimeoutError):
                await pool.get(PEER, "/", deadline=0.01)
            assert pool._metrics[PEER].retry_count == 0


async def test_a_deadline_counts_from_the_call(delays):
    """A retry would begin after 1 s, which is within the deadline only if the first attempt does not count."""
    with ScriptedServer([forever(request(), pause(0.2), send(answer(status=503)))]) as server:
        async with manager_for(server.url, {"retry_jitter": 0}, max_retries=2) as pool:
            with pytest.raises((aiohttp.ClientError, asyncio.TimeoutError)):
                await pool.get(PEER, "/", deadline=1.1)
    assert delays.waited == []


async def test_with_compat_a_request_counts_in_the_metrics_that_it_began_with():
    with ScriptedServer([request(), send(answer(status=500))]) as server:
        async with manager_for(server.url, {"compat": "v1.2"}) as pool:
            before = pool._metrics[PEER]
            getting = pool.submit(PEER, "GET", "/")
            pool.register_peer(PEER, server.url, max_retries=1)
            assert await outcome(getting) == "ServerError"
            assert (before.failed_requests, pool._metrics[PEER].total_requests) == (1, 0)
