"""What a link cannot take waits on disk."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from urllib.parse import urlsplit

import pytest
from node_pairs import identity, serving
from queue_files import HOUR
from waiting import until

from benchmarks.servers import free_port, reusable_address
from peercore import Node
from peercore.asgi import MessageApplication
from peercore.node import errors
from peercore.services.persistent_offline_queue import PersistentOfflineQueue


@pytest.fixture(autouse=True)
def _probe_often(monkeypatch):
    monkeypatch.setattr("peercore.node.spill._PROBE_INTERVAL_S", 0.02)


async def test_messages_for_a_peer_that_is_away_arrive_later_in_order(tmp_path):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    async with Node(identity(1), queue_policy="spill", queue=queue, give_up_after=0.2) as node:
        async with Node(identity(2), reusable_address()) as other:
            address = other.addresses[0]
            other.on("note", lambda message: None)
            node.add_peer(other.peer_id, address)
            assert await node.send(other.peer_id, "note", 0)
        for number in range(1, 6):
            assert await node.send(other.peer_id, "note", number) is False, "it is on disk"
        got = []
        async with Node(identity(2), address) as other:
            other.on("note", lambda message: got.append(message.payload))
            await until(lambda: len(got) == 5)
            assert got == [1, 2, 3, 4, 5]
            await until(lambda: not node._spill.has_backlog(other.peer_id))
            assert await node.send(other.peer_id, "note", 6)
    await queue.close()


@pytest.mark.integration
@pytest.mark.parametrize("where", ["queue_path", "queue_url"])
async def test_what_waits_on_disk_outlives_the_node(request, where):
    path = str(request.getfixturevalue(where))
    got = []
    async with Node(identity(2), reusable_address()) as other:
        other.on("note", lambda message: got.append(message.payload))
        address = other.addresses[0]
    queue = PersistentOfflineQueue(path)
    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        node.add_peer(other.peer_id, address)
        assert await node.send(other.peer_id, "note", {"n": 1}) is False
        with pytest.raises(TypeError):
            await node.send(other.peer_id, "note", {"n": object()})
    await queue.close()
    queue = PersistentOfflineQueue(path)
    async with Node(identity(2), address) as other:
        other.on("note", lambda message: got.append(message.payload))
        async with Node(identity(1), None, queue_policy="spill", queue=queue) as node:
            node.add_peer(other.peer_id, address)
            await until(lambda: got == [{"n": 1}])
    await queue.close()


async def test_nothing_overtakes_what_an_earlier_run_has_left(tmp_path):
    path, address = str(tmp_path / "queue.db"), f"unix://{tmp_path}/other"
    got = []
    for life in range(2):
        queue = PersistentOfflineQueue(path)
        async with contextlib.AsyncExitStack() as stack:
            if life == 1:
                other = await stack.enter_async_context(Node(identity(2), address))
                other.on("note", lambda message: got.append(message.payload))
            node = Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05)
            node.add_peer(identity(2).peer_id, address)
            await stack.enter_async_context(node)
            for number in range(20 * life, 20 * life + 20):
                await node.send(identity(2).peer_id, "note", number)
            await until(lambda life=life: len(got) == 40 * life)
        await queue.close()
    assert got == list(range(40))


async def test_payloads_come_off_the_disk_as_they_were(tmp_path):
    payloads = [{1: "one"}, b"raw", [1, {"two": 2.0}], None, {"peercore cbor": "no CBOR"}, 2**70, {"s": {1, 2}}]
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    other_id, address = identity(2).peer_id, f"unix://{tmp_path}/other"
    got = []
    await queue.enqueue(identity(1).peer_id, other_id, "note", {"from": "an older version"})
    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        for payload in payloads:
            assert await node.send(other_id, "note", payload) is False
        async with Node(identity(2), address) as other:
            other.on("note", lambda message: got.append(message.payload))
            node.add_peer(other_id, address)
            await until(lambda: len(got) == 1 + len(payloads))
    await queue.close()
    assert got == [{"from": "an older version"}, *payloads]


async def test_an_expired_message_becomes_a_dead_letter_and_can_be_replayed(tmp_path, wall_clock):
    other_id, address = identity(2).peer_id, f"unix://{tmp_path}/other"
    got = []
    async with (
        PersistentOfflineQueue(str(tmp_path / "queue.db"), clock=wall_clock) as queue,
        Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node,
    ):
        node.add_peer(other_id, address)
        assert await node.send(other_id, "note", "old") is False
        wall_clock.advance(50 * HOUR)
        assert await node.send(other_id, "note", "urgent", priority="high") is False
        wall_clock.advance(50 * HOUR)
        await queue.cleanup_expired()
        assert len(await queue.dead_letters()) == 1
        await until(lambda: node._spill._backlog[other_id] < 2)
        assert node._spill.has_backlog(other_id), "nothing may overtake the urgent message"
        async with Node(identity(2), address) as other:
            other.on("note", lambda message: got.append(message.payload))
            await until(lambda: not node._spill.has_backlog(other_id))
            await queue.replay()
            await until(lambda: got == ["urgent", "old"])


async def test_messages_that_became_too_old_hold_back_nothing(tmp_path, wall_clock):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"), clock=wall_clock)
    other_id, address = identity(2).peer_id, f"unix://{tmp_path}/other"
    got = []
    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        node.add_peer(other_id, address)
        assert await node.send(other_id, "note", "old") is False
        wall_clock.advance(100 * HOUR)
        async with Node(identity(2), address) as other:
            other.on("note", lambda message: got.append(message.payload))
            await node.send(other_id, "note", "new")
            await until(lambda: not node._spill.has_backlog(other_id))
            assert await node.send(other_id, "note", "newest")
    await queue.close()
    assert got == ["new", "newest"]


@pytest.mark.parametrize("restarted", [False, True])
async def test_a_peer_that_is_back_is_not_kept_waiting_for_the_queues_next_retry(tmp_path, wall_clock, restarted):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"), clock=wall_clock)  # for which no retry is ever due
    other_id, address = identity(2).peer_id, f"unix://{tmp_path}/other"
    got = []
    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        node.add_peer(other_id, address)
        assert await node.send(other_id, "note", 1) is False
        await until(lambda: node._spill._worker.stats()["retried"])
        if restarted:
            await node.stop()
            await node.start()
        async with Node(identity(2), address) as other:
            other.on("note", lambda message: got.append(message.payload))
            await until(lambda: got)
    await queue.close()


async def test_a_service_that_is_back_is_not_kept_waiting_either_and_its_final_refusal_is_a_dead_letter(
    tmp_path, wall_clock
):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"), clock=wall_clock)  # for which no retry is ever due
    got = []

    class OldService(MessageApplication):
        async def take(self, data):
            got.append(data["type"])
            return 404, {}

    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        async with serving(OldService(), free_port()) as url:
            pass
        node.add_peer("old", url)
        assert await node.send("old", "note", 1) is False
        await until(lambda: node._spill._worker.stats()["retried"])
        async with serving(OldService(), urlsplit(url).port):
            await until(lambda: not node._spill.has_backlog("old"))
    (dead,) = await queue.dead_letters()
    assert got.count("note") == 1
    assert "the peer refused a message of type 'note'" in (await queue.records())[0]["error_message"]
    assert dead.recipient_id == "old"
    await queue.close()


async def test_what_cannot_be_sent_at_all_is_a_dead_letter_and_holds_back_nothing(tmp_path, caplog):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    got = []

    async def service(scope, receive, send):
        got.append(json.loads((await receive())["body"])["payload"])
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    async with Node(identity(1), None, queue_policy="spill", queue=queue) as node:
        async with serving(service, free_port()) as url:
            pass
        node.add_peer("old", url)
        assert await node.send("old", "note", 1) is False
        assert await node.send("old", "note", b"no JSON") is False
        assert await node.send("old", "note", 2) is False
        async with serving(service, int(url.rpartition(":")[2])):
            await until(lambda: not node._spill.has_backlog("old"))
    assert len(await queue.dead_letters()) == 1
    await queue.close()
    assert [payload for payload in got if payload != {}] == [1, 2]
    assert "a message of type 'note' cannot be sent" in caplog.text


async def test_the_limits_of_the_queue_are_those_of_the_node(tmp_path):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"), max_payload_bytes=1000, max_messages=1)
    async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.05) as node:
        node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
        with pytest.raises(errors.MessageTooLarge):
            await node.send(identity(2).peer_id, "note", bytes(1000))
        assert await node.send(identity(2).peer_id, "note") is False
        with pytest.raises(errors.SendQueueFull):
            await node.send(identity(2).peer_id, "note")
    await queue.close()


async def test_stopping_takes_no_longer_than_allowed(tmp_path):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    await queue.enqueue(identity(1).peer_id, identity(2).peer_id, "note", {})
    node = Node(identity(1), None, queue_policy="spill", queue=queue)
    node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
    await node.start()
    await until(lambda: node.get_stats()["waiting_bytes"])  # it is being sent, for `give_up_after` seconds
    began = time.monotonic()
    await node.stop(timeout=0.2)
    assert time.monotonic() - began < 5
    assert (await queue.get_stats()).pending == 1
    await queue.close()


async def test_policy_and_queue_go_together(tmp_path):
    with pytest.raises(ValueError, match="must be used together"):
        Node(identity(1), queue_policy="spill")
    with pytest.raises(ValueError, match="must be used together"):
        Node(identity(1), queue=PersistentOfflineQueue(str(tmp_path / "queue.db")))


def test_a_node_without_a_spill_needs_no_sqlite3():
    program = "import sys; sys.modules['_sqlite3'] = None; from peercore import Node"
    subprocess.run([sys.executable, "-c", program], check=True)
