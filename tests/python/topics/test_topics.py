"""Topics on real nodes."""

import asyncio
import contextlib
import signal
import time
from collections import Counter

import pytest
from topic_nodes import collect, member, member_process
from waiting import until

from peercore import Identity, Node, cbor
from peercore.base import clock
from peercore.members import Members
from peercore.node.errors import MessageTooLarge, NodeClosed
from peercore.topics import RetainedFull, Topics, backlog, broadcast, retained, wire


def payloads(messages):
    return [each.payload for each in messages]


@pytest.mark.parametrize("qos", [0, 1])
async def test_a_message_reaches_every_subscription_with_its_sender(qos):
    async with member() as seed, member(seed, listen=None) as subscriber:
        there = await collect(subscriber, "a/+")
        async with member(seed) as publisher:
            here = await collect(publisher, "a/b")
            await publisher.publish("other", 0, qos)
            await publisher.publish("a/b", {"n": 1}, qos)
            await until(lambda: here and there)
        expected = [("a/b", {"n": 1}, publisher.node.peer_id, False)]
        assert [[(m.topic, m.payload, m.sender, m.retained) for m in each] for each in (here, there)] == [expected] * 2


async def test_a_publisher_may_start_publish_and_leave_at_once_again_and_again(caplog):
    identity = Identity.create()
    async with member() as seed, member(seed) as subscriber:
        got = await collect(subscriber)
        for number in range(5):
            async with member(seed, identity=identity, listen=None) as publisher:
                await publisher.publish("t", number)
            await until(lambda: len(got) > number)  # noqa: B023
        assert payloads(got) == list(range(5))
    assert caplog.text == ""


async def test_a_seed_that_restarts_is_joined_again(tmp_path_factory):
    identity, address = Identity.create(), f"unix://{tmp_path_factory.mktemp('t')}/socket"
    async with member() as subscriber:
        got = await collect(subscriber)
        subscriber.node.add_peer(identity.peer_id, address)
        for number in range(2):
            async with member(identity=identity, listen=address) as publisher:
                await publisher.publish("t", number)
                await until(lambda: len(got) > number)  # noqa: B023
        assert payloads(got) == [0, 1]


async def test_a_subscription_gets_nothing_from_before_it_or_after_its_end():
    async with member() as publisher:
        await publisher.publish("t", "before", qos=1)
        async with member(publisher) as subscriber:
            got = []
            subscription = await subscriber.subscribe("t", got.append)
            witness = await collect(subscriber)
            await publisher.publish("t", "during")
            await until(lambda: got)
            await subscription.cancel()
            await subscription.cancel()
            await publisher.publish("t", "after")
            await until(lambda: len(witness) == 2)
            assert payloads(got) == ["during"]


async def test_a_peer_that_is_dialled_later_or_starts_topics_later_is_joined():
    async with member() as early, Node(Identity.create()) as node:
        got = await collect(early)
        await early.node.dial(node.addresses[0])
        async with Topics(node) as late:
            await late.publish("t", 1)
        async with Topics(node) as again:
            await again.publish("t", 2)
        await until(lambda: payloads(got) == [1, 2])


async def test_a_peer_that_is_added_to_running_topics_confirms_the_next_message():
    async with member() as seed, member() as topics:
        await topics.publish("t", 0)
        topics.node.add_peer(seed.node.peer_id, seed.node.addresses[0])
        assert await topics.publish("t", 1, qos=1)


async def test_what_is_published_just_before_the_node_stops_arrives():
    async with member() as subscriber, member(subscriber) as publisher:
        got = await collect(subscriber)
        await publisher.publish("t", 1, qos=1)
        await publisher.publish("t", 2)
        await publisher.node.stop()
        await until(lambda: payloads(got) == [1, 2])


async def test_two_nodes_with_topics_meet_among_members_without(caplog):
    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(Node(Identity.create())) for _ in range(10)]
        for node in nodes[1:]:
            node.add_peer(nodes[0].peer_id, nodes[0].addresses[0])
        for node in nodes:
            Members.of(node).set_section("other", True)
        await until(lambda: all(len(Members.of(node).all()) == 9 for node in nodes))
        far = min(nodes[:-1], key=lambda node: node.peer_id in Members.of(nodes[-1]).neighbours)
        async with Topics(far) as subscriber, Topics(nodes[-1]) as publisher:
            got = await collect(subscriber)
            await publisher.publish("t", 1)
            await until(lambda: got)
        assert caplog.text == ""


@pytest.mark.integration
async def test_nothing_is_missed_while_two_overlays_merge_and_members_come_and_go():
    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(member()) for _ in range(2)]
        for number in range(10):
            options = {"listen": None} if number > 7 else {}
            nodes.append(await stack.enter_async_context(member(nodes[number % 2], ("t", "will"), **options)))
        inboxes = [await collect(each) for each in nodes]
        nodes[2].node.add_peer(nodes[3].node.peer_id, nodes[3].node.addresses[0])
        for number in range(8):
            async with member(nodes[number], ("t", "will")) as visitor:
                assert await visitor.publish("t", number, qos=1)
        await until(lambda: all(len(each) >= 8 for each in inboxes))
        await until(lambda: all(set(each.neighbours) == Members.of(each.node).neighbours for each in nodes))
        assert all(sorted(payloads(each)) == list(range(8)) for each in inboxes)


async def test_messages_of_all_sizes_and_concurrent_calls_keep_their_order():
    sizes = [10, 5 << 20, 10, 70_000, 0, 16 << 20, 59_990, 10]
    async with member() as subscriber, member(subscriber) as publisher:
        got = await collect(subscriber)
        await asyncio.gather(*(publisher.publish("t", bytes(size), qos=size % 20 // 10) for size in sizes))
        await until(lambda: len(got) == len(sizes))
        assert [len(each) for each in payloads(got)] == sizes


@pytest.mark.integration
@pytest.mark.parametrize("qos", [0, pytest.param(1, marks=pytest.mark.slow)])
async def test_stuck_subscribers_lose_messages_and_hold_up_nobody(qos):
    count, healthy = 1000, []
    async with member() as publisher, member(publisher) as subscriber, member_process(publisher) as (frozen, _):
        await subscriber.subscribe("t", lambda message: healthy.append(message.payload[0]))
        stuck = await subscriber.subscribe("t", lambda _: asyncio.Event().wait())
        frozen.send_signal(signal.SIGSTOP)
        for number in range(count):
            await publisher.publish("t", [number, bytes(100_000)], qos)
        await until(lambda: len(healthy) == count)
        assert healthy == list(range(count))
        assert stuck.dropped > 0
        assert publisher.get_stats()["dropped"] > 0
        await stuck.cancel()


@pytest.mark.slow
async def test_a_burst_survives_when_one_neighbour_of_its_publisher_freezes_and_the_other_dies():
    count, got = 1500, []
    async with member() as subscriber, member_process(subscriber) as one, member_process(subscriber) as other:
        await subscriber.subscribe("t", lambda message: got.append(message.payload[0]))
        async with member(listen=None) as publisher:
            await until(lambda: len(subscriber.neighbours) == 2)
            for _, peer_id in (one, other):
                publisher.node.add_peer(peer_id, Members.of(subscriber.node).get(peer_id).addresses)
            await until(lambda: len(publisher.neighbours) >= 2)
            one[0].send_signal(signal.SIGSTOP)
            for number in range(count):
                await publisher.publish("t", [number, bytes(100_000)])
                if number == count // 3:
                    other[0].kill()
        await until(lambda: got[-1] == count - 1)
        assert got == list(range(count))


async def test_a_failing_handler_is_logged_and_gets_the_next_message(caplog):
    got = []

    async def handler(message):
        got.append(message.payload)
        raise asyncio.CancelledError if message.payload == 1 else KeyError

    async with member() as topics:
        await topics.subscribe("t", handler)
        for number in range(3):
            await topics.publish("t", number)
        await until(lambda: topics.get_stats()["handlers_failed"] == 3)
    assert got == [0, 1, 2]
    assert "The handler of TopicMessage(topic='t'" in caplog.text


async def test_retained_messages_outlive_their_publisher_and_reach_newcomers():
    async with member() as seed:
        async with member(seed) as publisher:
            for number in range(1500):
                await publisher.publish(f"state/{number % 1000}", number, retain=True)
            await publisher.publish("state/0", b"", retain=True)
        async with member(seed) as newcomer:
            got = await collect(newcomer, "state/#")
            await until(lambda: len(got) == 999)
            assert sorted(payloads(got)) == [number for number in range(500, 1500) if number != 1000]
            assert {(each.sender, each.retained) for each in got} == {(publisher.node.peer_id, True)}


async def test_a_full_store_refuses_new_topics_until_one_is_deleted(monkeypatch):
    monkeypatch.setattr(retained, "MAX_TOPICS", 2)
    async with member() as topics:
        for topic in "aba":
            await topics.publish(topic, 1, retain=True)
        with pytest.raises(RetainedFull, match="'c'"):
            await topics.publish("c", 1, retain=True)
        await topics.publish("a", b"", retain=True)
        await topics.publish("c", 1, retain=True)
        got = await collect(topics)
        await until(lambda: [each.topic for each in got] == ["b", "c"])


@pytest.mark.integration
async def test_a_will_is_published_for_a_killed_node_and_not_for_one_that_stops():
    async with member() as watcher:
        got = await collect(watcher, "gone")
        async with member(watcher, will=("gone", "wrongly")):
            pass
        async with member(watcher, will=("gone", "wrongly")) as topics:
            await topics.node.stop()
        async with member_process(watcher) as (_, peer_id):
            pass
        await until(lambda: got)
        assert [(each.sender, each.payload) for each in got] == [(peer_id, "for good")]


@pytest.mark.extended
@pytest.mark.slow
async def test_the_will_of_a_frozen_node_comes_long_after_it_is_called_dead():
    async with member() as watcher, member_process(watcher) as (frozen, _):
        got = await collect(watcher, "gone")
        frozen.send_signal(signal.SIGSTOP)
        start = time.monotonic()
        await until(lambda: got)
        assert time.monotonic() - start >= 30


async def test_peers_without_topics_or_out_of_reach_delay_nothing():
    async with contextlib.AsyncExitStack() as stack:
        subscriber = await stack.enter_async_context(member())
        plain, echoing, node = [await stack.enter_async_context(Node(Identity.create())) for _ in range(3)]
        echoing.on("*", lambda message: message.payload)
        got = await collect(subscriber)
        for peer in (plain, echoing, subscriber.node):
            node.add_peer(peer.peer_id, peer.addresses[0])
        node.add_peer("archive", "http://127.0.0.1:9/")
        node.add_peer(Identity.create().peer_id, "unix:///nonexistent/socket")
        async with Topics(node) as topics:
            await topics.publish("t", 1, qos=1)
            assert topics.neighbours == [subscriber.node.peer_id]
        await until(lambda: got)


async def test_a_message_that_no_peer_confirms_is_counted_and_logged_once(caplog):
    async with member() as topics:
        topics.node.add_peer(Identity.create().peer_id, "unix:///nonexistent/socket")
        for number in range(2):
            assert await topics.publish("t", number, qos=1) is False
        assert (topics.get_stats()["unconfirmed"], caplog.text.count("has confirmed")) == (2, 1)


async def test_publish_says_whether_another_node_has_the_message():
    async with member() as seed, member(seed) as topics:
        assert [await topics.publish("t", 1, qos) for qos in (1, 1, 0)] == [True, True, None]
        interrupted = asyncio.ensure_future(topics.publish("t", 2, qos=1))
        await asyncio.sleep(0)
        topics.detach()
        assert (await interrupted, topics.get_stats()["unconfirmed"]) == (False, 1)


@pytest.mark.parametrize("end", ["cancel", "detach"])
async def test_a_message_is_delivered_only_once_its_handler_is_called(end):
    def sums():
        return [topics.get_stats()[name] for name in ("delivered", "queued", "dropped")]

    got, go_on = [], asyncio.Event()
    async with member() as topics:
        subscription = await topics.subscribe("t", lambda message: got.append(message) or go_on.wait())
        for _ in range(2):
            for number in range(5):
                await topics.publish("t", number)
            await until(lambda: sum(sums()) == topics.get_stats()["published"] > 0 and got)
        await until(lambda: sums() == [1, 9, 0])
        await subscription.cancel() if end == "cancel" else topics.detach()
        go_on.set()
    assert (sums(), subscription.dropped, len(got)) == ([1, 0, 9], 9, 1)


@pytest.mark.integration
@pytest.mark.parametrize(("others", "qos"), [(0, 0), (0, 1), (60, 1)])
@pytest.mark.parametrize("offset_s", [-30, -1.7e9, 1e9])
async def test_the_later_retained_message_wins_whatever_its_publishers_clock_says(offset_s, others, qos):
    async def publish_and_leave(payload, offset_s):
        async with member(hub, listen=None) as publisher:
            publisher._retained._wall_clock = lambda: time.time() + offset_s
            await publisher.publish("valve", payload, qos, retain=True)
        got = await collect(hub, "valve")
        await until(lambda: got)
        return payloads(got)

    async with member() as hub:
        for number in range(others):  # several windows of them come before the valve's
            await hub.publish(f"other/{number}", bytes(100_000), retain=True)
        await hub.publish("valve", "open", retain=True)
        await until(lambda: hub.get_stats()["published"] > others)
        hub._overlay.broadcast.tick(clock.uptime() + broadcast.LOG_S)  # as if they were old
        assert await publish_and_leave("closed", offset_s) == ["closed"]
        assert await publish_and_leave("open again", 0) == ["open again"]


@pytest.mark.parametrize("kind", ["retained", "batch"])
async def test_a_newcomer_outbids_an_earlier_retained_message_that_a_slow_link_makes_seem_later(kind):
    async with member() as hub, member(hub) as newcomer:
        await until(lambda: newcomer.neighbours)
        author, fast_clock = Identity.create(), retained.Retained(lambda: time.time() + 1e9, Counter())
        earlier = fast_clock.create(author, "valve", cbor.encode("closed"), 0.0)
        fields = ["valve", earlier.payload, earlier.stamp, earlier.signature]
        batch = wire.Batch.sign(author, bytes(8), 0, [cbor.encode(fields)])
        frame = [author.public_key, *fields] if kind == "retained" else [list(batch), 0.0]
        await newcomer.publish("valve", "open", retain=True)
        newcomer._overlay.on_frame(hub.node.peer_id, [kind, 1, 0.0, *frame], clock.uptime())
        own = newcomer._retained.records["valve"]
        assert (cbor.decode(own.payload), own.stamp) == ("open", earlier.stamp + 1)


async def test_a_subscription_that_misses_a_retained_message_gets_it_once_when_its_batch_cannot_come_any_more():
    async with member() as publisher, member(publisher) as subscriber:
        early, overlay = await collect(subscriber), subscriber._overlay
        await publisher.publish("door", "closed", qos=1, retain=True)
        overlay._handlers["batch"] = lambda *_: None
        await publisher.publish("valve", "open", qos=1, retain=True)
        overlay.unpacker.send_digest(publisher.node.peer_id, clock.uptime())
        await until(lambda: len(subscriber._retained) == 2)
        late = await collect(subscriber, "valve")
        overlay.unpacker.tick(clock.uptime() + broadcast.LOG_S)
        await subscriber.publish("valve", "end")
        await until(lambda: payloads(early)[-1:] == payloads(late)[-1:] == ["end"])
        assert [(each.payload, each.retained) for each in early] == [("closed", False), ("open", True), ("end", False)]
        assert payloads(late) == ["open", "end"]


async def test_an_earlier_retained_message_that_a_slow_link_makes_seem_new_comes_when_its_batch_shows_its_age():
    async with member() as forwarder, member(forwarder) as subscriber:
        got, author, now = await collect(subscriber), Identity.create(), clock.uptime()
        record = retained.Retained(time.time, Counter()).create(author, "door", cbor.encode("open"), now)
        fields = ["door", record.payload, record.stamp, record.signature]
        batch = wire.Batch.sign(author, bytes(8), 0, [cbor.encode(fields)])
        for frame in (["retained", 1, 0.0, author.public_key, *fields], ["batch", 2, 30.0, list(batch), 0.0]):
            subscriber._overlay.on_frame(forwarder.node.peer_id, frame, now)
        await until(lambda: got)
        assert [(each.payload, each.retained) for each in got] == [("open", True)]


async def test_a_subscription_that_misses_the_deletion_of_a_retained_message_gets_it_later():
    async with member() as publisher, member(publisher) as subscriber:
        early, overlay = await collect(subscriber), subscriber._overlay
        await publisher.publish("door", "closed", qos=1, retain=True)
        overlay._handlers["batch"] = lambda *_: None
        for topic in ("never set", "door"):
            await publisher.publish(topic, b"", qos=1, retain=True)
        overlay.unpacker.send_digest(publisher.node.peer_id, clock.uptime())
        await until(lambda: len(subscriber._retained.records) == 2 and not len(subscriber._retained))
        late = await collect(subscriber)
        overlay.unpacker.tick(clock.uptime() + broadcast.LOG_S)
        await subscriber.publish("door", "end")
        await until(lambda: payloads(early)[-1:] == payloads(late)[-1:] == ["end"])
        assert [(each.payload, each.retained) for each in early] == [("closed", False), (b"", True), ("end", False)]
        assert payloads(late) == ["end"]


async def test_a_subscription_ends_on_the_current_retained_message_when_an_older_one_comes_after_it():
    async with member() as one, member() as other:
        here, there = await collect(one), await collect(other)
        await one.publish("door", "open", qos=1, retain=True)
        await other.publish("door", "closed", qos=1, retain=True)
        await one.node.dial(other.node.addresses[0])
        await until(lambda: len(here) >= 2 and len(there) >= 3)
        await other.publish("door", "end")
        await until(lambda: payloads(here)[-1] == payloads(there)[-1] == "end")
        assert payloads(here) == ["open", "closed", "end"]
        assert payloads(there) == ["closed", "open", "closed", "end"]
        assert [each.retained for each in there] == [False, False, True, False]


async def test_a_subscription_ends_on_a_missed_retained_message_when_older_batches_come_after_all():
    async with member() as publisher, member(publisher) as subscriber:
        got, overlay, delayed = await collect(subscriber), subscriber._overlay, []
        overlay._handlers["batch"] = lambda *arguments: delayed.append(arguments)
        for payload in ("open", "closed"):
            await publisher.publish("door", payload, qos=1, retain=True)
        overlay.unpacker.send_digest(publisher.node.peer_id, clock.uptime())
        await until(lambda: len(subscriber._retained))
        overlay.unpacker.tick(clock.uptime() + broadcast.LOG_S)
        for arguments in delayed:  # a newcomer's log keeps them for longer than the publisher's
            overlay.broadcast.on_batch(*arguments)
        await until(lambda: len(got) >= 3)
        assert [(each.payload, each.retained) for each in got] == [("closed", True), ("open", False), ("closed", True)]


async def test_a_subscription_ends_on_the_retained_message_of_a_later_run_that_has_overtaken_an_earlier_one():
    async with member() as subscriber, member(subscriber) as forwarder:
        got, author, source = await collect(subscriber), Identity.create(), retained.Retained(time.time, Counter())
        batches = []
        for run, payload in enumerate(("open", "closed")):
            record = source.create(author, "door", cbor.encode(payload), 0.0)
            message = cbor.encode(["door", record.payload, record.stamp, record.signature])
            batches.append(wire.Batch.sign(author, bytes([run]) + bytes(7), 0, [message]))
        await until(lambda: subscriber.neighbours)
        for batch in reversed(batches):
            subscriber._overlay.broadcast.on_batch(forwarder.node.peer_id, [0.0, list(batch), 0.0], clock.uptime())
        await until(lambda: len(got) >= 3)
        assert payloads(got) == ["closed", "open", "closed"]


async def test_invalid_pieces_are_counted_and_change_nothing():
    async with member() as topics, Node(Identity.create()) as stranger:
        await stranger.dial(topics.node.addresses[0])
        reported = []
        Members.of(topics.node).on_invalid = reported.append
        forged = wire.Batch.sign(stranger.identity, wire.paired(bytes(8)), 0, [])._replace(signature=bytes(64))
        frames = [7, ["hello", 1], ["hello", bytes(8), 0.0, list(forged)]]
        pieces = [None, [bytes(8), 0, 1 << 40, b"x"], b"\xff", *map(cbor.encode, frames)]
        await stranger.send_many(topics.node.peer_id, wire.MESSAGE_TYPE, pieces)
        await until(lambda: topics.get_stats()["invalid"] == len(pieces))
        assert (topics.neighbours, reported) == ([], [stranger.peer_id] * len(pieces))


async def test_a_peer_that_is_no_neighbour_may_send_a_full_will_and_nothing_larger():
    async with member() as topics, Node(Identity.create()) as stranger:
        await stranger.dial(topics.node.addresses[0])
        await stranger.send_many(topics.node.peer_id, wire.MESSAGE_TYPE, [[bytes(8), 0, 1 << 20, bytes(64_000)], None])
        await until(lambda: topics.get_stats()["invalid"])
        assert not topics._stream._incomplete
        async with member(topics, will=("t", bytes(wire.MAX_WILL_BYTES - 10))) as mortal:
            assert await mortal.publish("t", 1, qos=1)


async def test_bad_arguments_are_refused_by_the_call():
    async with member() as topics:
        with pytest.raises(ValueError, match="qos must be 0 or 1, not 2"):
            await topics.publish("t", 1, qos=2)
        with pytest.raises(ValueError, match="qos"):
            await topics.subscribe("t", print, qos="1")
        with pytest.raises(TypeError, match="topic must be a str"):
            await topics.publish(b"t", 1)
        with pytest.raises(TypeError):
            await topics.publish("t", object())
        with pytest.raises(MessageTooLarge):
            await topics.publish("t", bytes(wire.MAX_MESSAGE_BYTES))
        with pytest.raises(ValueError, match="wildcard"):
            Topics(topics.node, will=("a/#", 1))
    with pytest.raises(NodeClosed):
        await topics.publish("t", 1)


def test_only_a_consumer_that_keeps_pace_applies_backpressure():
    waiting = backlog.Backlog()
    waiting.add(10 << 20, b"stream", 0.0)
    assert waiting.streams_to_pause(1.0) == {b"stream"}
    waiting.consumed(1 << 20, 1.5)
    assert waiting.streams_to_pause(3.0)
    assert not waiting.streams_to_pause(4.0)
    waiting.consumed(1 << 20, 5.0)  # slowly
    assert not waiting.streams_to_pause(5.0)
    waiting.consumed(1 << 20, 5.1)
    assert waiting.streams_to_pause(5.1)
    waiting.consumed(5 << 20, 5.2)
    assert not waiting.streams_to_pause(5.2)


async def test_a_first_message_waits_for_a_peer_that_dials_just_after_the_start():
    async with Node(Identity.create()) as node, member() as publisher:
        await node.dial(publisher.node.addresses[0])
        await until(lambda: publisher.node.links)
        publishing = asyncio.create_task(publisher.publish("t", 1, qos=1))
        await asyncio.sleep(0.02)
        async with Topics(node):
            assert await publishing
