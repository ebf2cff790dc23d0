"""Topics with subscribers that are slow, but must not count as stuck, and topics at a stop or a removal."""

import asyncio
import logging
import random
from unittest.mock import patch

import pytest

from peercore.base import clock
from peercore.topics import backlog
from peercore.topics.channel import Channel
from tests.sim.mesh.removals import assert_refused, box_on_a_stale_ticket, make_void, tell_of_removal
from tests.sim.mesh.scenario import Event, simulated, until

pytestmark = pytest.mark.integration


@simulated
async def test_nobody_waits_for_a_slow_handler_whose_queue_has_room(team):
    topics, go_on, got = (await team.start("ann", create=True)).topics, Event(), []
    slow = await topics.subscribe("t", lambda _: go_on.wait())
    await topics.subscribe("t", lambda message: got.append(len(message.payload)))
    begun = team.now
    for _ in range(20):
        await topics.publish("t", bytes(1 << 20))
    assert team.now - begun < backlog.STUCK_S / 2  # a held call would go on only when the handler counts as stuck
    await asyncio.sleep(2 * backlog.STUCK_S)
    go_on.set()
    await until(lambda: len(got) == 20)
    assert slow.dropped == 0


@simulated
async def test_each_subscription_that_overflows_warns_once_a_minute(team):
    topics = (await team.start("ann", create=True)).topics
    for name in ("frames", "#"):
        await topics.subscribe(name, lambda _: asyncio.sleep(1000))
    for megabytes, warning_count in ((60, 0), (10, 2), (3, 4)):
        for _ in range(megabytes):
            await topics.publish("frames", bytes(1 << 20))
        await asyncio.sleep(61)
        assert len(team.logged("ann", logging.WARNING)) == warning_count
    assert "'frames' is dropping its oldest messages" in team.logged("ann", logging.WARNING)[0]


@pytest.mark.parametrize(("grace", "call_s", "stop_s"), [(60, 0, 0.5), (60, 4, 4), (None, 1000, 0.5 + 2)])
@simulated
async def test_a_busy_topic_does_not_prolong_a_stop(team, grace, call_s, stop_s):
    async def handle(message):
        await bob.call("sleep", "go", [0.1])
        handled.append(message.payload)

    async def flood():
        while True:
            await asyncio.sleep(0.02)
            await ann.topics.publish("t", "late")

    handled = []
    ann = await team.start("ann", create=True)
    bob = await team.join(ann, "bob", grace=grace)
    bob.register_agent("sleep", lambda method, params: asyncio.sleep(params[0]))
    await bob.topics.subscribe("t", handle)
    await asyncio.sleep(2)
    call = asyncio.gather(ann.call("bob:sleep", "go", [call_s]), return_exceptions=True)
    for _ in range(5):
        await ann.topics.publish("t", "early")
    await asyncio.sleep(0.05)
    flooding = asyncio.ensure_future(flood())
    begun = team.now
    await bob.stop()
    assert team.now - begun == pytest.approx(stop_s, abs=0.3)
    assert handled.count("early") == 5
    assert len(handled) == pytest.approx(stop_s / 0.1, abs=2)
    flooding.cancel()
    await call


@pytest.mark.extended
@simulated
async def test_a_burst_beyond_all_buffers_waits_for_a_busy_subscriber_behind_a_forwarder(team):
    count, got = 3000, []

    async def busy(message):
        got.append(message.payload[0])
        await asyncio.sleep(0.01)  # a third of what the line carries

    forwarder = await team.start("forwarder", create=True)
    subscriber = await team.join(forwarder, "subscriber", listen=None)
    await subscriber.topics.subscribe("t", busy)
    publisher = await team.join(forwarder, "publisher", listen=None)
    for number in range(count):
        await publisher.topics.publish("t", [number, bytes(40_000)])
    await publisher.stop()
    await until(lambda: len(got) + subscriber.topics.get_stats()["dropped"] == count)
    assert got == list(range(count))


@simulated
async def test_a_removal_ends_the_calls_that_wait_and_refuses_later_ones(team):
    boss = await team.start("boss", create=True)
    ann = await team.join(boss, "ann")
    await ann.topics.publish("t", 0, qos=1)
    with team.frozen(boss):
        waits = [asyncio.create_task(ann.topics.publish("t", 1, qos=1))]
        await asyncio.sleep(0.1)
        ann.topics._overlay.broadcast.paused_until = clock.uptime() + 60
        waits.append(asyncio.create_task(ann.topics.publish("t", bytes(1 << 20))))
        await asyncio.sleep(0.1)
        assert not any(each.done() for each in waits)
        tell_of_removal(boss, ann)
        await assert_refused(ann.topics.publish("t", 2), *waits)
    await assert_refused(ann.topics.publish("t", 3, retain=True), ann.topics.subscribe("t", print))
    assert ann.topics.get_stats()["retained"] == 0


@simulated
async def test_a_void_member_is_refused_until_it_joins_again(team):
    hub, box, ticket = await box_on_a_stale_ticket(team)
    boss, got = await make_void(team, hub, box, ticket), []
    await assert_refused(box.topics.publish("t", "void"))
    await assert_refused((await team.restart(box)).topics.publish("t", "started void"))
    await boss.topics.subscribe("t", lambda message: got.append(message.payload))
    box = await team.restart("box", join=await boss.invite())
    assert await box.topics.publish("t", "back", qos=1)
    await until(lambda: got == ["back"])


@simulated
async def test_a_publisher_gets_its_own_retained_messages_of_one_batch_once(team):
    topics, got = (await team.start("ann", create=True)).topics, []
    await topics.subscribe("t", lambda message: got.append(message.payload))
    await asyncio.gather(*(topics.publish("t", number, retain=True) for number in range(2)))
    await asyncio.sleep(5)
    assert got == [0, 1]


@simulated
async def test_a_retained_message_whose_stamp_is_raised_comes_once(team):
    ann = await team.start("ann", create=True)
    newcomer, got = await team.join(ann, "newcomer"), []
    await asyncio.sleep(1.5)
    await ann.topics.publish("t", "no newcomer any more", qos=1)
    await ann.topics.subscribe("t", lambda message: got.append(message.payload))
    team.step_clock(ann, 60)
    await ann.topics.publish("t", "earlier", retain=True)
    await newcomer.topics.publish("t", "later", retain=True)  # the two cross
    await asyncio.sleep(200)
    assert got == ["earlier", "later"]


async def start_retaining(team, count, **options):
    """Return two members that have `count` retained messages of 100 KB, which links cannot compress."""
    ann = await team.start("ann", create=True, **options)
    ben = await team.join(ann, "ben", **options)
    for number in range(count):
        await ann.topics.publish(f"devices/{number}", random.Random(number).randbytes(100_000), qos=1, retain=True)
    return ann, ben


@pytest.mark.parametrize("transfer_s", [3, 12])
@simulated
async def test_a_quick_rolling_restart_keeps_all_retained_messages(team, transfer_s):
    ann, ben = await start_retaining(team, 100)
    with team.slow(ann, bytes_per_s=10e6 / transfer_s):
        ann, ben = await team.restart(ann), await team.restart(ben)
        await until(lambda: [each.topics.get_stats()["retained"] for each in (ann, ben)] == [100, 100])
    assert team.logged(level=logging.WARNING) == []


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("grace", "limit_s"), [(None, 25), (3, 3), (0, 0)])
@simulated
async def test_the_handover_of_retained_messages_ends_with_the_grace_period(team, grace, limit_s):
    ann, ben = await start_retaining(team, 300, grace=grace)
    with team.slow(ann, bytes_per_s=1e6):
        await team.restart(ann)
        begun = team.now
        await ben.stop()
        assert limit_s <= team.now - begun < limit_s + 6  # the other steps of a stop take a while on this line
    assert any("Some may be lost" in line for line in team.logged(ben, logging.WARNING))


@pytest.mark.parametrize(("grace", "limit_s"), [(None, 10), (20, 20)])
@simulated
async def test_only_an_explicit_grace_period_outlasts_a_stalled_handover(team, grace, limit_s):
    _, ben = await start_retaining(team, 3, grace=grace)
    with patch.object(Channel, "on_acknowledged", return_value={}):  # a frozen neighbour would be declared dead
        begun = team.now
        await ben.stop()
    assert limit_s <= team.now - begun < limit_s + 2
    assert any("Some may be lost" in line for line in team.logged(ben, logging.WARNING))


@simulated
async def test_a_silent_neighbour_does_not_count_as_having_the_retained_messages(team):
    ann, ben = await start_retaining(team, 100)
    with team.slow(ann, bytes_per_s=3e6), team.slow("cat", bytes_per_s=3e6):
        cat = await team.join(ann, "cat")
        await until(lambda: len(ann.topics.neighbours) == 2)
        with team.frozen(ben):
            await ann.stop()
            assert cat.topics.get_stats()["retained"] == 100


@simulated
async def test_a_member_does_not_wait_if_it_is_alone_or_a_neighbour_has_its_retained_messages(team):
    for member in await start_retaining(team, 3):
        begun = team.now
        await member.stop()
        assert team.now - begun < 0.2
    assert team.logged(level=logging.WARNING) == []
