"""A DeliveryWorker records deliveries in batches, and still gives each message a context of its own."""

import asyncio
from contextvars import ContextVar

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from queue_files import HOUR, execute, put
from waiting import until

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


@pytest.mark.parametrize("recipients", [1, 16])
async def test_fast_deliveries_share_a_record_that_the_last_one_starts(queue, monkeypatch, recipients):
    async def send(message):
        return True

    monkeypatch.setattr("peercore.outbox.outbox._MAX_BATCH_WAIT_S", HOUR)
    await asyncio.gather(*(put(queue, f"peer {number % recipients}") for number in range(16)))
    engine, sizes = queue._ensure_engine(), []
    complete = engine.complete
    monkeypatch.setattr(engine, "complete", lambda leases, at: sizes.append(len(leases)) or complete(leases, at))
    async with DeliveryWorker(queue, send, poll_interval=HOUR) as worker:
        await worker.idle()
    assert (sizes, worker.stats()["delivered"], (await queue.get_stats()).delivered) == ([16], 16, 16)


async def test_a_delivery_is_recorded_while_the_next_send_hangs(queue):
    async def send(message):
        return message.message_id == first or await asyncio.Event().wait()

    first, _ = await put(queue), await put(queue)
    async with DeliveryWorker(queue, send, poll_interval=HOUR, drain_timeout=0) as worker:
        await until(lambda: worker.stats()["delivered"])
        assert (await queue.get_stats()).delivered == 1


async def test_an_immediate_stop_records_the_waiting_batch(queue):
    async def send(message):
        if message.message_id != first:
            await worker.stop()
            await asyncio.Event().wait()
        return True

    first, _ = await put(queue), await put(queue)
    worker = DeliveryWorker(queue, send, drain_timeout=0)
    await worker.run()
    assert (await queue.get_stats()).delivered == 1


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
