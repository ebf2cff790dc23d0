"""A DeliveryWorker records deliveries in batches, and still gives each message a context of its own."""

import asyncio
from contextvars import ContextVar

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from queue_files import HOUR, execute, put
from waiting import until

from peercore.outbox.batches import Batches
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


def test_deliveries_join_a_batch_until_it_is_sealed():
    batches = Batches()
    first = batches.add("a", is_urgent=False)
    assert batches.add("b", is_urgent=True) is None
    batches.seal()
    assert batches.add("c", is_urgent=False) is None
    assert first == ["a", "b"]
    assert batches.ended() == ["c"]
    batches.seal()
    assert batches.ended() is None


def test_an_urgent_delivery_does_not_wait_for_the_batch_in_flight():
    batches = Batches()
    batches.add("a", is_urgent=False)
    batches.seal()
    batches.add("b", is_urgent=False)
    assert batches.add("c", is_urgent=True) == ["b", "c"]
    assert batches.ended() is None  # the second batch has been started already


async def test_simultaneous_deliveries_share_one_call_of_the_engine(queue, monkeypatch):
    async def send(message):
        return True

    await asyncio.gather(*(put(queue, f"peer {number}") for number in range(16)))
    engine, sizes = queue._ensure_engine(), []
    complete = engine.complete
    monkeypatch.setattr(engine, "complete", lambda batch, at: sizes.append(len(batch)) or complete(batch, at))
    async with DeliveryWorker(queue, send, poll_interval=HOUR) as worker:
        await worker.idle()
    assert (sizes, worker.stats()["delivered"], (await queue.get_stats()).delivered) == ([16], 16, 16)


async def test_a_delivery_that_cannot_be_recorded_holds_up_only_its_recipient(tmp_path):
    sent = []

    async def send(message):
        sent.append(message.message_id)
        return True

    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(str(path)) as queue:
        ids = [await put(queue, recipient) for recipient in ("alice", "bob", "carol") * 2]
        refuse = "WHEN new.recipient_id = 'bob' BEGIN SELECT raise(ABORT, 'refused'); END"
        execute(path, f"CREATE TRIGGER refuse BEFORE UPDATE ON messages {refuse}")
        async with DeliveryWorker(queue, send, per_recipient=1, drain_timeout=0.1) as worker:
            await until(lambda: worker.stats()["delivered"] == 4)
            assert (await queue.get_stats()).by_recipient == {"bob": 2}
            execute(path, "DROP TRIGGER refuse")
            await worker.idle()
        assert (sorted(sent), (await queue.get_stats()).delivered) == (sorted(ids), 6)


@pytest.mark.parametrize("has_hook", [False, True])
async def test_each_message_has_a_fresh_copy_of_the_starters_context(queue, has_hook):
    variable = ContextVar("variable")
    seen_by_send, seen_by_hook = [], []

    async def send(message):
        seen_by_send.append(variable.get())
        variable.set(message.message_id)
        return True

    ids = [await put(queue) for _ in range(5)]
    variable.set("starter")
    on_delivered = (lambda message: seen_by_hook.append(variable.get())) if has_hook else None
    async with DeliveryWorker(queue, send, on_delivered=on_delivered) as worker:
        await worker.idle()
    assert (seen_by_send, seen_by_hook) == (["starter"] * 5, ids if has_hook else [])


async def test_messages_keep_the_starters_baggage_but_not_its_span(queue):
    seen = []

    async def send(message):
        seen.append((trace.get_current_span().get_span_context().is_valid, baggage.get_baggage("region")))
        return True

    await put(queue)
    token = context.attach(baggage.set_baggage("region", "eu"))
    with TracerProvider().get_tracer("shop").start_as_current_span("startup") as startup:
        async with DeliveryWorker(queue, send) as worker:
            assert trace.get_current_span() is startup
            await worker.idle()
    context.detach(token)
    assert seen == [(False, "eu")]
