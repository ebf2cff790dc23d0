"""HttpDeliveryWorker against real HTTP servers, on a queue whose clock the test moves."""

import asyncio
import gzip
import hmac
import json
from http import HTTPStatus

import pytest
import pytest_asyncio
from queue_files import HOUR, put
from waiting import until
from webhook_receivers import Receiver, accept, responding, stall

from peercore.errors import DoNotRetry, RetryLater
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker
from tests.servers.scripted import ScriptedServer, answer, send
from tests.servers.scripted import request as read_request

both_orders = pytest.mark.parametrize("order", ["recipient", "none"])
both_engines = pytest.mark.parametrize(
    "queue_path", ["file", pytest.param("postgres", marks=pytest.mark.integration)], indirect=True
)


@pytest.fixture
def queue_path(request, queue_path):
    return request.getfixturevalue("queue_url") if getattr(request, "param", "file") == "postgres" else queue_path


@pytest.fixture(autouse=True, params=["native", "tasks"])
def sender(request, monkeypatch):
    """Run each test with the native sender, and with a task for every send."""
    if request.param == "tasks":
        monkeypatch.setattr("peercore.queue.http_delivery.HttpRoute", lambda *_: None)


@pytest_asyncio.fixture
async def bob():
    async with Receiver() as receiver:
        yield receiver


@pytest_asyncio.fixture
async def pool(request, bob):
    async with PooledConnectionManager(compat=getattr(request, "param", None)) as pool:
        pool.register_peer("bob", bob.url, failure_threshold=1000)
        yield pool


both_pools = pytest.mark.parametrize("pool", [None, "v1.2"], indirect=True)


async def send_due(queue, pool, **options):
    """Run a worker until nothing is due, and return its counters."""
    async with HttpDeliveryWorker(queue, pool, **options) as worker:
        await worker.idle()
    return worker.stats()


async def errors_of(queue, message_id):
    return [attempt["error_message"] for attempt in await queue.attempts(message_id)]


# -- the request


@both_pools
@pytest.mark.parametrize(("path", "target"), [("", "/hooks/?key=1"), ("/inbox", "/hooks/inbox?key=1")])
async def test_posts_the_payload_to_the_registered_url(queue, pool, bob, path, target):
    pool.register_peer("carol", f"{bob.url}/hooks/?key=1")
    payload = {"name": "Zoë", "numbers": [1.5, None]}
    message_id = await put(queue, "carol", payload)
    assert (await send_due(queue, pool, path=path))["delivered"] == 1
    (request,) = bob.requests
    assert (request.method, request.target, json.loads(request.body)) == ("POST", target, payload)
    assert (request.headers["Content-Type"], request.headers["Idempotency-Key"]) == ("application/json", message_id)


@pytest.mark.parametrize(
    ("message_id", "key"), [("a/b 5%", "a/b 5%"), ("a\n", "a%0A"), ("a ", "a%20"), ("Zoë", "Zo%C3%AB")]
)
async def test_an_id_that_a_header_cannot_hold_is_escaped(queue, pool, bob, message_id, key):
    await queue.enqueue("alice", "bob", "note", {}, message_id=message_id)
    await send_due(queue, pool)
    assert bob.accepted == [key]


@pytest.mark.parametrize("is_async", [False, True])
async def test_headers_can_sign_the_body_and_override_the_workers(queue, pool, bob, is_async):
    def sign(message, body):
        return {"Signature": hmac.new(b"key", body, "sha256").hexdigest(), "content-type": message.message_type}

    async def sign_later(message, body):
        return sign(message, body)

    await put(queue, payload={"name": "Zoë"})
    await send_due(queue, pool, headers=sign_later if is_async else sign)
    (request,) = bob.requests
    assert request.headers["Signature"] == hmac.new(b"key", request.body, "sha256").hexdigest()
    assert request.headers.getall("Content-Type") == ["note"]


@both_pools
@both_orders
@pytest.mark.parametrize("is_async", [False, True])
async def test_headers_can_register_the_peer_as_its_last_step(queue, pool, bob, order, is_async):
    """Concurrent sends to one recipient each go to the URL that their own call has registered."""

    def register(message, body):
        pool.register_peer("carol", message.payload["url"], headers={"Token": message.payload["url"]})
        return {}

    async def look_up_and_register(message, body):
        await asyncio.sleep(0)
        return register(message, body)

    async with Receiver() as other:
        receivers = [bob, other]
        await asyncio.gather(*(put(queue, "carol", {"url": f"{receivers[n % 2].url}/{n}/"}) for n in range(20)))
        stats = await send_due(queue, pool, order=order, headers=look_up_and_register if is_async else register)
    assert (stats["delivered"], stats["claimed"]) == (20, 20)
    for receiver in receivers:
        for request in receiver.requests:
            assert receiver.url + request.target == json.loads(request.body)["url"] == request.headers["Token"]


async def test_nothing_is_sent_if_the_headers_function_fails(queue, pool, bob):
    def sign(message, body):
        if message.priority == 1:
            raise DoNotRetry("no key")

    rejected, unsigned = await put(queue, priority=1), await put(queue)
    assert (await send_due(queue, pool, headers=sign))["dead"] == 1
    assert await errors_of(queue, rejected) == ["DoNotRetry: no key"]
    assert "must return a dict, not NoneType" in (await errors_of(queue, unsigned))[0]
    assert bob.requests == []


async def test_a_header_of_the_wrong_type_is_named(queue, pool):
    message_id = await put(queue)
    await send_due(queue, pool, headers=lambda message, body: {"Signature": "abc", "Timestamp": 1})
    assert "'Timestamp' with a value of type int" in (await errors_of(queue, message_id))[0]


@pytest.mark.parametrize(
    "wrong", [{"pool": "http://bob"}, {"headers": {"A": "b"}}, {"on_response": 410}, {"path": 1}, {"paht": ""}], ids=str
)
async def test_a_wrong_argument_is_named(queue, pool, wrong):
    with pytest.raises(TypeError, match=next(iter(wrong))):
        HttpDeliveryWorker(queue, **{"pool": pool} | wrong)


@pytest.mark.slow
async def test_only_a_message_with_another_attempt_left_uses_a_long_idle_connection(queue, pool, wall_clock):
    """Each connection serves one request, and closes when the next arrives. Only a reuse causes a duplicate."""
    with ScriptedServer([read_request(), send(answer(status=400)), read_request()]) as server:
        for attempts in (1, 2, 3):
            pool.register_peer(f"{attempts} attempts", server.url)
            await put(queue, f"{attempts} attempts", {"attempts": attempts}, max_retries=attempts)
        await send_due(queue, pool)
        await asyncio.sleep(4.1)
        wall_clock.advance(60)
        await put(queue, "1 attempts", {"attempts": 1}, max_retries=1)
        counters = await send_due(queue, pool)
    assert (counters["dead"], counters["retried"]) == (2, 1)
    assert sorted(json.loads(each.body)["attempts"] for each in server.requests) == [1, 1, 2, 2, 3, 3, 3]


# -- the response


@both_pools
@pytest.mark.parametrize(
    "handler",
    [
        responding(200, b"OK", Content_Type="application/json"),
        responding(202, b"not gzip", Content_Encoding="gzip"),
        responding(204),
    ],
    ids=["not JSON", "not gzip", "empty"],
)
async def test_any_2xx_is_a_delivery(queue, pool, bob, handler):
    bob.handler = handler
    await put(queue)
    assert ((await send_due(queue, pool))["delivered"], len(bob.requests)) == (1, 1)


@both_pools
@pytest.mark.parametrize("status", [301, 302, 307, 400, 404, 500])
async def test_another_status_is_one_failed_attempt(queue, pool, bob, status):
    bob.handler = responding(status, Location="/login?token=secret", Retry_After="60")
    message_id = await put(queue)
    assert ((await send_due(queue, pool))["retried"], len(bob.requests)) == (1, 1)
    (error,) = await errors_of(queue, message_id)
    assert str(status) in error
    assert (f"the redirect to {bob.url} was" in error) == (status < 400)
    assert "secret" not in error


async def test_the_error_of_a_redirect_names_only_its_origin(queue, pool, bob):
    pool.register_peer("carol", f"{bob.url}/hooks/secret")
    bob.handler = responding(308, Location="https://carol.example/v2/hooks/secret/")
    message_id = await put(queue, "carol")
    await send_due(queue, pool)
    (error,) = await errors_of(queue, message_id)
    assert error.endswith("the redirect to https://carol.example was not followed")


async def test_a_timeout_is_one_failed_attempt(queue, pool, bob):
    bob.handler = stall
    pool.register_peer("carol", bob.url, total_timeout=0.2)
    await put(queue, "carol")
    assert (await send_due(queue, pool))["retried"] == 1
    await until(lambda: bob.requests)
    assert len(bob.requests) == 1


@both_pools
@pytest.mark.parametrize("status", [429, 502, 503, 504, 520, 521, 522, 523, 524, 530, "refused"])
async def test_an_outage_uses_no_attempt_in_the_first_half_of_the_lifetime(queue, pool, bob, wall_clock, status):
    if status == "refused":
        await bob.stop()
    else:
        bob.handler = responding(status)
    await put(queue, ttl_hours=1)
    for counter in ("postponed", "postponed", "retried"):
        assert (await send_due(queue, pool))[counter] == 1
        wall_clock.advance(HOUR / 4)


async def test_an_expired_message_becomes_a_dead_letter(queue, pool, wall_clock):
    await put(queue, ttl_hours=1)
    wall_clock.advance(HOUR)
    assert (await send_due(queue, pool))["dead"] == 1


# -- on_response


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("status", "raised", "counter"),
    [
        (410, DoNotRetry("gone"), "dead"),
        (503, DoNotRetry("gone"), "dead"),
        (409, RetryLater(5), "postponed"),
        (302, None, "retried"),
        (503, None, "postponed"),
        (404, KeyError("bug"), "retried"),
        (503, KeyError("bug"), "postponed"),
    ],
    ids=repr,
)
async def test_on_response_comes_before_the_rules(queue, pool, bob, caplog, status, raised, counter, is_async):
    seen = []

    def check(message, response):
        seen.append((message.message_id, response.status, response.reason, response.headers["x-why"]))
        if raised is not None:
            raise raised

    async def check_later(message, response):
        await asyncio.sleep(0)
        check(message, response)

    bob.handler = responding(status, X_Why="closed")
    message_id = await put(queue)
    counters = await send_due(queue, pool, on_response=check_later if is_async else check)
    assert seen == [(message_id, status, HTTPStatus(status).phrase, "closed")]
    is_bug = isinstance(raised, KeyError)
    assert (counters[counter], counters["hook_errors"], "a hook failed" in caplog.text) == (1, is_bug, is_bug)


@pytest.mark.parametrize("status", [400, 500, 503])
async def test_on_response_gets_the_explanation_which_is_not_stored(queue, pool, bob, caplog, status):
    seen = []
    bob.handler = responding(status, gzip.compress(b"wrong signature"), Content_Encoding="gzip")
    message_id = await put(queue)
    await send_due(queue, pool, on_response=lambda message, response: seen.append(response.body))
    assert seen == [b"wrong signature"]
    stored = [await queue.records(message_ids=[message_id]), await queue.attempts(message_id)]
    assert "signature" not in f"{stored} {caplog.text}"


async def test_on_response_sees_neither_a_delivery_nor_a_failure_to_connect(queue, pool, bob):
    seen = []
    await put(queue)
    assert (await send_due(queue, pool, on_response=lambda *given: seen.append(given)))["delivered"] == 1
    await bob.stop()
    await put(queue)
    assert (await send_due(queue, pool, on_response=lambda *given: seen.append(given)))["delivered"] == 0
    assert seen == []


@pytest.mark.parametrize("decision", [DoNotRetry(), RetryLater(200)], ids=repr)
@pytest.mark.parametrize(("headers", "requests"), [({}, 20), ({"Retry_After": "60"}, 1)])
async def test_on_response_decides_only_its_own_message(queue, pool, bob, decision, headers, requests):
    def decide(message, response):
        raise decision

    bob.handler = responding(429, **headers)
    await asyncio.gather(*(put(queue) for _ in range(20)))
    await send_due(queue, pool, on_response=decide, order="none", pause_after_429=True, per_recipient=1)
    assert len(bob.requests) == requests


# -- the stored error


async def stored_error(queue, message_id):
    (record,) = await queue.records(message_ids=[message_id])
    return record["error_message"]


@both_engines
async def test_a_pending_message_has_its_last_error_until_it_is_delivered(queue, pool, bob, wall_clock):
    def busy(message, body):
        raise RetryLater(1)

    message_id = await put(queue)
    for status, options, expected in [
        (503, {}, "PeerUnavailable: 503 Service Unavailable"),
        (502, {}, "PeerUnavailable: 502 Bad Gateway"),
        (200, {"headers": busy}, "PeerUnavailable: 502 Bad Gateway"),
        (404, {}, "UnexpectedStatus: 404 Not Found"),
        (200, {}, None),
    ]:
        bob.handler = responding(status)
        await send_due(queue, pool, **options)
        assert await stored_error(queue, message_id) == expected
        wall_clock.advance(20)


@both_engines
@pytest.mark.parametrize("ended_by", ["breaker", "expiry"])
async def test_a_dead_letter_names_the_error_that_opened_the_breaker(queue, pool, bob, wall_clock, ended_by):
    pool.register_peer("carol", bob.url, failure_threshold=1, recovery_timeout=HOUR)
    bob.handler = responding(503)
    message_id = await put(queue, "carol", ttl_hours=1, max_retries=2)
    reported = []
    for step_s in (20, HOUR / 2, 20, 0) if ended_by == "breaker" else (20, HOUR, 0):
        await send_due(queue, pool, on_dead=lambda message, error: reported.append(error))
        wall_clock.advance(step_s)
    (text,) = reported
    assert text.endswith("OPEN for peer carol" if ended_by == "breaker" else "expired before it was delivered")
    assert await stored_error(queue, message_id) == f"{text}; last error: PeerUnavailable: 503 Service Unavailable"
    assert ((await errors_of(queue, message_id))[-1], len(bob.requests)) == (text, 1)


@both_engines
async def test_a_dead_letter_does_not_repeat_its_error(queue, pool, bob, wall_clock):
    bob.handler = responding(503)
    message_id = await put(queue, ttl_hours=1, max_retries=2)
    for counter, step_s in [("postponed", HOUR / 2), ("retried", 20), ("dead", 0)]:
        assert (await send_due(queue, pool))[counter] == 1
        wall_clock.advance(step_s)
    assert await stored_error(queue, message_id) == "PeerUnavailable: 503 Service Unavailable"


# -- recipients that ask for a pause, or stall


@both_engines
@both_orders
@pytest.mark.parametrize("ended_by", ["time", "mark_peer_online"])
async def test_retry_after_pauses_the_whole_recipient(queue, pool, bob, wall_clock, order, ended_by):
    bob.handler = responding(503, Retry_After="60")
    ids = await asyncio.gather(*(put(queue) for _ in range(40)))
    async with Receiver() as carol, HttpDeliveryWorker(queue, pool, order=order, lease_seconds=HOUR) as worker:
        pool.register_peer("carol", carol.url)
        await worker.idle()
        assert len(bob.requests) <= 8
        bob.handler = accept
        claimed = worker.stats()["claimed"]
        wall_clock.advance(50)
        ids.append(await put(queue, priority=0))
        await put(queue, "carol")
        await worker.idle()
        assert (bob.accepted, len(carol.accepted), worker.stats()["claimed"]) == ([], 1, claimed + 1)
        if ended_by == "time":
            wall_clock.advance(12)
        else:
            await queue.mark_peer_online("bob")
        await worker.idle()
    assert sorted(bob.accepted) == sorted(ids)


every_outage = pytest.mark.parametrize("cause", [429, "refused", "breaker"])


async def begin_outage(pool, bob, cause):
    if cause == "refused":
        await bob.stop()
    elif cause == "breaker":
        pool._circuit_breakers["bob"].failure_threshold = 1
        await pool._circuit_breakers["bob"].record_failure()
    else:
        bob.handler = responding(cause)


async def until_paused(worker):
    """Wait without `idle`, which would end the pause."""
    await until(lambda: worker.stats()["postponed"] and worker._outbox.schedule.is_idle())


@both_engines
@every_outage
async def test_without_order_an_outage_pauses_the_whole_recipient(queue, pool, bob, wall_clock, cause):
    await begin_outage(pool, bob, cause)
    ids = await asyncio.gather(*(put(queue) for _ in range(40)))
    async with HttpDeliveryWorker(queue, pool, order="none", pause_after_429=True, lease_seconds=HOUR) as worker:
        await until_paused(worker)
        assert worker.stats()["postponed"] <= 8
        if cause == "refused":
            await bob.start()
        bob.handler = accept
        pool.unregister_peer("bob")  # forgets the breaker
        pool.register_peer("bob", bob.url)
        wall_clock.advance(2)
        await worker.idle()
    assert sorted(bob.accepted) == sorted(ids)


@both_engines
@every_outage
@pytest.mark.parametrize("is_paused_already", [False, True])
async def test_without_order_idle_tries_every_due_message_despite_an_outage(queue, pool, bob, cause, is_paused_already):
    """A program that runs from cron stops its worker after `idle`."""
    await begin_outage(pool, bob, cause)
    await asyncio.gather(*(put(queue) for _ in range(40)))
    async with HttpDeliveryWorker(queue, pool, order="none", pause_after_429=True, lease_seconds=HOUR) as worker:
        if is_paused_already:
            await until_paused(worker)
        await worker.idle()
    assert worker.stats()["postponed"] == 40


@pytest.mark.parametrize(("failure", "is_lifted"), [("no connection", True), ("429", False), ("Retry-After", False)])
async def test_a_delivery_lifts_only_a_pause_that_a_failure_to_connect_caused(queue, pool, bob, failure, is_lifted):
    may_accept = asyncio.Event()

    async def respond(request):
        if request.path == "/failing":
            return await responding(429, **({"Retry_After": "1"} if failure == "Retry-After" else {}))(request)
        await may_accept.wait()
        return await accept(request)

    def register(message, body):
        url = down.url if message.payload == "failing" and failure == "no connection" else bob.url
        pool.register_peer("carol", f"{url}/{message.payload}", failure_threshold=1000)
        return {}

    bob.handler = respond
    async with Receiver() as down:
        await down.stop()
        async with HttpDeliveryWorker(queue, pool, order="none", headers=register, pause_after_429=True) as worker:
            await put(queue, "carol", "slow")
            await until(lambda: bob.requests)
            await put(queue, "carol", "failing")
            await until(lambda: worker.stats()["postponed"])
            await put(queue, "carol", "next")
            may_accept.set()
            await until(lambda: worker.stats()["delivered"] and worker._outbox.schedule.is_idle())
    assert worker.stats()["delivered"] == 1 + is_lifted


async def test_idle_keeps_a_retry_after_that_arrives_during_a_pause(queue, pool, bob):
    async def ask_for_a_pause_later(request):
        if await request.json() == {"slow": False}:
            return await responding(429)(request)
        await until(lambda: worker.stats()["postponed"])
        return await responding(429, Retry_After="60")(request)

    bob.handler = ask_for_a_pause_later
    await asyncio.gather(*(put(queue, "bob", {"slow": slow}) for slow in (False, True)))
    worker = HttpDeliveryWorker(queue, pool, order="none", pause_after_429=True, lease_seconds=HOUR)
    async with worker:
        await until_paused(worker)
        await put(queue)
        await worker.idle()
    assert len(bob.requests) == 2


@both_engines
async def test_an_old_message_that_gets_a_429_pauses_its_recipient_only_briefly(queue, pool, bob, wall_clock):
    bob.handler = responding(429)
    await put(queue)
    wall_clock.advance(HOUR)  # its own delay is then 10 s
    async with HttpDeliveryWorker(queue, pool, order="none", pause_after_429=True) as worker:
        await until_paused(worker)
        bob.handler = accept
        later = await put(queue)
        wall_clock.advance(2)
        await until(lambda: bob.accepted)
    assert bob.accepted == [later]


@pytest.mark.parametrize("status", [429, 500, 502, 503, 522])
async def test_without_order_a_429_or_5xx_pauses_nothing_by_default(queue, pool, bob, status):
    bob.handler = responding(status)
    await asyncio.gather(*(put(queue) for _ in range(40)))
    async with HttpDeliveryWorker(queue, pool, order="none"):
        await until(lambda: len(bob.requests) == 40)  # the clock stands still, so a pause would never end


@pytest.mark.integration
async def test_a_pause_ends_without_a_poll(open_queue, pool, bob):
    bob.handler = responding(429, Retry_After="1")
    queue = open_queue(clock=None)
    await put(queue, max_retries=1)  # it is given up, so no retry is scheduled
    later = await put(queue)
    async with HttpDeliveryWorker(queue, pool, poll_interval=HOUR) as worker:
        await until(lambda: worker.stats()["dead"])
        bob.handler = accept
        await until(lambda: bob.accepted == [later])


@both_orders
async def test_by_default_twenty_stalled_recipients_do_not_stop_a_healthy_one(queue, pool, bob, order):
    async with Receiver(stall) as stalled, HttpDeliveryWorker(queue, pool, order=order, drain_timeout=0) as worker:
        for number in range(20):
            pool.register_peer(f"a{number}", stalled.url, total_timeout=HOUR)
        await asyncio.gather(*(put(queue, f"a{number % 20}") for number in range(400)))
        await until(lambda: worker.stats()["in_flight"] == (20 if order == "recipient" else 160))
        await put(queue)
        await until(lambda: bob.accepted)


@pytest.mark.integration
@both_engines
@both_orders
async def test_recipients_that_timed_out_take_turns_in_half_of_the_slots(queue, pool, bob, wall_clock, order):
    names = [f"a{number}" for number in range(6)]
    is_back = asyncio.Event()

    async def respond_when_back(request):
        await is_back.wait()
        return await accept(request)

    async with Receiver(respond_when_back) as slow:
        for name in names:
            pool.register_peer(name, slow.url, total_timeout=0.05)
            await put(queue, name)
        async with HttpDeliveryWorker(queue, pool, order=order, concurrency=4) as worker:
            await worker.idle()
            assert worker.stats()["retried"] == 6
            for name in names:
                pool.unregister_peer(name)
                pool.register_peer(name, slow.url, total_timeout=HOUR)
            wall_clock.advance(2)
            await until(lambda: worker.stats()["released"] >= 4)
            await put(queue)
            await until(lambda: worker.stats()["delivered"])
            await until(lambda: worker.stats()["in_flight"] == 2)
            is_back.set()
            await worker.idle()
    assert worker.stats()["delivered"] == 7
