"""The drop-in `chunked_transfer`."""

import base64
import dataclasses
import hashlib
import json
from datetime import timedelta
from unittest import mock

import pytest
from waiting import until

from peercore.services import chunked_transfer
from peercore.services.chunked_transfer import (
    ChunkedMessageProtocol,
    ChunkedTransferManager,
    ChunkInfo,
    ChunkManager,
    ChunkStatus,
    MessageChunk,
    chunk_message,
)

MESSAGE = {"text": "é" * 20, "n": [1, 2]}
BODY = json.dumps(MESSAGE, separators=(",", ":")).encode()


def chunk(data, index=0, total=1, transfer_id="t"):
    return MessageChunk(transfer_id, index, total, data, hashlib.sha256(data).hexdigest()[:32])


def expecting(total, **options):
    manager = ChunkedTransferManager(**options)
    return manager, manager.initialize_transfer("t", "a", "b", "task", total)


def test_messages_have_the_form_of_v1_2():
    first, *others = chunk_message(MESSAGE, "a", "b", "task", chunk_size=50)
    transfer_id = first["payload"]["chunk"]["transfer_id"]
    fields = {**dataclasses.asdict(chunk(BODY[:50], 0, 3, transfer_id)), "data": base64.b64encode(BODY[:50]).decode()}
    envelope = {"version": "1.1", "sender_id": "a", "timestamp": mock.ANY}
    payload = {"chunk": fields, "progress": "1/3"}
    assert first == {**envelope, "msg_type": "chunk", "payload": payload, "session_id": None}
    assert (len(others), len(bytes.fromhex(transfer_id))) == (2, 16)
    init = ChunkedMessageProtocol(ChunkedTransferManager()).create_transfer_init_message("t", "a", "b", "task", 3, 9)
    payload = {"transfer_id": "t", "msg_type": "task", "total_chunks": 3, "total_size": 9, "metadata": {}}
    assert init == {**envelope, "msg_type": "chunk_init", "recipient_id": "b", "payload": payload}


@pytest.mark.parametrize("message", [MESSAGE, {}])
async def test_chunks_in_any_order_with_repeats_give_the_message_to_the_callback_once(message):
    manager, callback = ChunkedTransferManager(), mock.AsyncMock(side_effect=RuntimeError)
    sent = json.loads(json.dumps(chunk_message(message, "a", "b", "task", chunk_size=1)))
    chunks = [ChunkedMessageProtocol(manager).parse_chunk_message(each) for each in reversed(sent)]
    transfer_id = chunks[0].transfer_id
    manager.register_completion_callback(transfer_id, callback)
    for each in chunks * 2:
        transfer = manager.initialize_transfer(transfer_id, "a", "b", "task", len(chunks))
        assert manager.receive_chunk(each) is transfer
        await manager.handle_completed_transfer(transfer)
    callback.assert_awaited_once_with(transfer_id, message)
    counts = {"pending": 0, "in_progress": 0, "completed": 1, "failed": 0, "expired": 0}
    assert (transfer.get_progress(), manager.get_stats()["by_status"]) == (1, counts)


def test_a_created_transfer_is_kept_and_takes_its_own_chunks():
    manager = ChunkedTransferManager(chunk_size=50)
    first, *others = manager.create_transfer("a", "b", "task", MESSAGE, {"name": "n"})
    transfer = manager.get_transfer(first.transfer_id)
    assert (transfer.status, transfer.chunks, transfer.metadata) == (ChunkStatus.PENDING, {}, {"name": "n"})
    assert manager.receive_chunk(first) is transfer
    assert manager.initialize_transfer(first.transfer_id, "a", "b", "task", 3) is transfer
    assert [manager.receive_chunk(each).assemble_message() for each in others] == [None, MESSAGE]


def test_sending_neither_meets_the_bound_nor_takes_room_from_receiving(monkeypatch):
    monkeypatch.setattr(chunked_transfer, "MAX_TRANSFERS", 1)
    manager = ChunkedTransferManager()
    assert all(manager.create_transfer("a", "b", "task", {}) for _ in range(2))
    manager.initialize_transfer("t", "a", "b", "task", 1)
    assert manager.create_transfer("a", "b", "task", {})
    assert list(manager._transfers) == ["t"]


def test_chunks_that_do_not_fit_are_refused():
    manager, transfer = expecting(2)
    wrong = [chunk(b"1", index, 2) for index in (-1, 2, "0", True)]
    wrong += [chunk(b"1", 0, 3), chunk(b"1", 0, 2, "other"), chunk(b"1", 0, 2, []), MessageChunk("t", 0, 2, b"1", "0")]
    assert [manager.receive_chunk(each) for each in wrong] == [None] * 8
    assert (transfer.status, transfer.assemble_message()) == (ChunkStatus.PENDING, None)
    protocol = ChunkedMessageProtocol(manager)
    assert [protocol.parse_chunk_message(each) for each in ({}, {"payload": 1}, {"payload": {"chunk": {}}})] == [
        None
    ] * 3


def test_what_is_no_json_fails_and_can_be_sent_again():
    manager, _ = expecting(1)
    assert manager.receive_chunk(chunk(b"{")).status is ChunkStatus.FAILED
    manager.initialize_transfer("t", "a", "b", "task", 1)
    assert manager.receive_chunk(chunk(b"{}")).status is ChunkStatus.COMPLETED


def test_the_size_limit_holds_on_both_sides():
    manager, transfer = expecting(3, max_transfer_size=10)
    assert [manager.receive_chunk(chunk(b"123456", index, 3)) for index in range(3)] == [transfer, None, None]
    assert (transfer.status, transfer.chunks) == (ChunkStatus.FAILED, {})
    with pytest.raises(ValueError, match="exceeds maximum"):
        manager.create_transfer("a", "b", "task", MESSAGE)
    with pytest.raises(ValueError, match="exceeds maximum"):
        manager.initialize_transfer("u", "a", "b", "task", 11)


async def test_the_number_of_incomplete_transfers_is_bounded(monkeypatch):
    monkeypatch.setattr(chunked_transfer, "MAX_TRANSFERS", 1)
    manager, _ = expecting(1)
    with pytest.raises(ValueError, match="incomplete"):
        manager.initialize_transfer("u", "a", "b", "task", 1)
    manager.receive_chunk(chunk(b"{}"))
    manager.initialize_transfer("u", "a", "b", "task", 1)
    assert list(manager._transfers) == ["u"]
    slices = ChunkManager()
    for name in "xy":
        await slices.add_chunk(name, 0, 2, "e3", "task", "a")
    assert slices.get_pending_count() == 1


async def test_sweeps_drop_what_has_expired(monkeypatch):
    monkeypatch.setattr(chunked_transfer, "_SWEEP_INTERVAL_S", 0.001)
    monkeypatch.setattr(ChunkManager, "CLEANUP_INTERVAL_SECONDS", 0.001)
    (manager, transfer), slices = expecting(2), ChunkManager(timeout_seconds=0)
    manager.initialize_transfer("young", "a", "b", "task", 2)
    transfer.received_at -= timedelta(minutes=31)
    await slices.add_chunk("c", 0, 2, "e3", "task", "a")
    manager.start()
    await slices.start_cleanup_task()
    await until(lambda: transfer.status is ChunkStatus.EXPIRED and slices.get_stats()["expired_messages"] == 1)
    manager.stop()
    await slices.stop_cleanup_task()
    assert (list(manager._transfers), slices.get_pending_count()) == (["young"], 0)


async def test_slices_of_both_forms_are_joined_for_each_sender():
    text = base64.b64encode(BODY).decode()
    forms = {
        "one text": [text[:7], text[7:30], text[30:]],
        "each alone": [base64.b64encode(each).decode() for each in (BODY[:7], BODY[7:30], BODY[30:])],
    }
    manager = ChunkManager()
    results = [
        await manager.add_chunk("same id", index, 3, slices[index], "task", sender)
        for index in (2, 2, 0, 1)
        for sender, slices in forms.items()
    ]
    assert results == [(False, None)] * 6 + [(True, MESSAGE)] * 2
    assert manager.get_stats() == {
        "total_messages": 2,
        "completed_messages": 2,
        "expired_messages": 0,
        "duplicate_chunks": 2,
        "total_chunks_received": 6,
    }


@pytest.mark.parametrize(
    "bad", [(1, 1, "e30="), (-1, 1, "e30="), (0, "1", "e30="), (0, 1, None), (0, 1, "e"), (0, 1, "ew==")]
)
async def test_bad_slices_leave_nothing(bad):
    manager = ChunkManager()
    assert await manager.add_chunk("c", *bad, "task", "a") == (False, None)
    assert manager.get_pending_count() == 0


def test_slices_of_plain_json_are_joined_too():
    info = ChunkInfo("c", 2)
    assert [info.add_chunk(0, '{"a": "='), info.add_chunk(1, 'é"}'), info.get_payload()] == [True, True, {"a": "=é"}]


def test_chunk_info():
    info = ChunkInfo("c", 2, checksum=hashlib.sha256(b"{}").hexdigest())
    assert [info.add_chunk(index, "0=") for index in (1, 1, 2)] == [True, False, False]
    assert (info.get_missing_indices(), info.get_payload(), info.is_expired()) == ([0], None, False)
    info.add_chunk(0, "e3")
    assert (info.get_reconstructed_data(), info.get_payload()) == ("e30=", {})
    assert [info.verify_checksum(each) for each in (b"{}", b"[]")] == [True, False]
