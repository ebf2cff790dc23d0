"""Which expired messages a DeliveryWorker makes dead letters of, on both engines."""

import asyncio

import pytest
from queue_files import HOUR, put
from waiting import until

from peercore.services.connection_pool import CircuitBreakerOpenError
from peercore.services.persistent_offline_queue import DeliveryWorker

EXPIRED = "the message expired before it was delivered"


@pytest.fixture(params=["file", pytest.param("postgres", marks=pytest.mark.integration)])
def queue_path(request, queue_path):
    return request.getfixturevalue("queue_url") if request.param == "postgres" else queue_path


class Application:
    """Sends raise the recipient's entry in `errors`, if it has one. `dead` has the ids that reached `on_dead`."""

    def __init__(self, **errors):
        self.errors = errors
        self.dead = []

    async def send(self, message):
        if error := self.errors.get(message.recipient_id):
            raise error
        return True

    def on_dead(self, message, error):
        assert error == EXPIRED
        self.dead.append(message.message_id)

    def worker(self, queue, **options):
        options = {"poll_interval": HOUR, "lease_seconds": 10 * HOUR, "on_dead": self.on_dead} | options
        return DeliveryWorker(queue, self.send, **options)


async def dead_ids(queue):
    return [message.message_id for message in await queue.dead_letters()]


async def test_a_poll_finds_the_messages_of_an_offline_recipient_and_a_replay_delivers_them(queue, wall_clock):
    application = Application()
    await queue.mark_peer_offline("bob")
    ids = [await put(queue, ttl_hours=1) for _ in range(3)]
    await put(queue, ttl_hours=3)
    async with application.worker(queue, poll_interval=0.01) as worker:
        await worker.idle()
        wall_clock.advance(2 * HOUR)
        await until(lambda: len(application.dead) == 3)
        assert sorted(application.dead) == sorted(ids) == sorted(await dead_ids(queue))
        assert await queue.replay() == 3
        await queue.mark_peer_online("bob")
        await worker.idle()
    assert (worker.stats()["dead"], worker.stats()["delivered"]) == (3, 4)


async def test_more_messages_than_one_transaction_takes(queue, wall_clock, monkeypatch):
    monkeypatch.setattr("peercore.queue.expiry.EXPIRY_SLICE", 2)
    application = Application()
    ids = await asyncio.gather(*(put(queue, ttl_hours=1) for _ in range(7)))
    wall_clock.advance(HOUR)
    async with application.worker(queue) as worker:
        await worker.idle()
        assert sorted(application.dead) == sorted(ids)


async def test_a_message_that_another_queue_object_stores_after_its_expiry(queue, open_queue, wall_clock):
    application = Application()
    async with application.worker(queue) as worker:
        await worker.idle()
        late = await put(open_queue(clock=lambda: wall_clock() - 2 * HOUR), ttl_hours=1)
        await worker.idle()
    assert application.dead == [late]


async def test_a_message_that_this_queue_stores_while_its_clock_is_set_back(queue, wall_clock):
    application = Application()
    await queue.mark_peer_offline("bob")
    await put(queue)
    async with application.worker(queue) as worker:
        await worker.idle()
        wall_clock.advance(-2 * HOUR)
        late = await put(queue, ttl_hours=1)
        await put(queue)
        wall_clock.advance(2 * HOUR)
        await worker.idle()
    assert application.dead == [late]


async def test_a_cleanup_keeps_them_only_while_the_worker_runs(queue, wall_clock):
    application = Application()
    await queue.mark_peer_offline("bob")
    first = await put(queue, ttl_hours=1)
    await put(queue, ttl_hours=3)
    async with application.worker(queue) as worker:
        await worker.idle()
        wall_clock.advance(2 * HOUR)
        assert await queue.cleanup_expired(max_age_days=0) == 0
        await until(lambda: application.dead)
    wall_clock.advance(2 * HOUR)
    assert await queue.cleanup_expired() == 1
    assert application.dead == await dead_ids(queue) == [first]


@pytest.mark.parametrize("on_full", ["error", "drop_oldest", "block"])
async def test_a_full_queue_makes_room_without_deleting_them(open_queue, wall_clock, on_full):
    application = Application()
    queue = open_queue(max_messages=2, on_full=on_full)
    await queue.mark_peer_offline("bob")
    alive = await put(queue, ttl_hours=3)
    expired = await put(queue, ttl_hours=1)
    async with application.worker(queue) as worker:
        await worker.idle()
        wall_clock.advance(2 * HOUR)
        await put(queue)
    assert application.dead == await dead_ids(queue) == [expired]
    assert await queue.find(alive) is not None


@pytest.mark.parametrize("is_delivered", [True, False])
async def test_a_message_that_expires_in_flight_waits_for_its_result(queue, wall_clock, is_delivered):
    async def send(message):
        wall_clock.advance(2 * HOUR)
        await queue.cleanup_expired()
        return is_delivered

    application = Application()
    application.send = send
    message_id = await put(queue, ttl_hours=1)
    async with application.worker(queue) as worker:
        await worker.idle()
        await worker.idle()
    assert application.dead == ([] if is_delivered else [message_id])
    assert (await queue.get_stats()).delivered == is_delivered


@pytest.mark.parametrize("options", [{"return_expired": True}, {"compat": "v1.2"}], ids=str)
async def test_a_queue_that_returns_expired_messages_still_delivers_them(open_queue, wall_clock, options):
    application = Application(bob=CircuitBreakerOpenError())
    queue = open_queue(**options)
    await put(queue, ttl_hours=1)
    async with application.worker(queue) as worker:
        await worker.idle()
        application.errors.clear()
        wall_clock.advance(2 * HOUR)
        await worker.idle()
    assert (worker.stats()["delivered"], application.dead) == (1, [])


async def test_without_the_option_a_cleanup_deletes_them_even_after_a_postponement(queue, wall_clock):
    application = Application(bob=CircuitBreakerOpenError())
    await put(queue, ttl_hours=1)
    async with application.worker(queue, dead_letter_expired=False) as worker:
        await worker.idle()
        wall_clock.advance(2 * HOUR)
        await worker.idle()
        assert await queue.cleanup_expired() == 1
    assert application.dead == await dead_ids(queue) == []


async def test_a_stop_cancels_a_hook_that_hangs(queue, wall_clock):
    entered = asyncio.Event()

    async def hang(message, error):
        entered.set()
        await asyncio.Event().wait()

    message_id = await put(queue, ttl_hours=1)
    wall_clock.advance(HOUR)
    async with Application().worker(queue, on_dead=hang, drain_timeout=0):
        await entered.wait()
    assert await dead_ids(queue) == [message_id]
