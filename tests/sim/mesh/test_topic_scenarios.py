"""Topics with subscribers that are slow, but must not count as stuck."""

import asyncio

from peercore.topics import backlog
from tests.sim.mesh.scenario import Event, simulated, until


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
