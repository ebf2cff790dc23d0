"""Wills that a false alarm has spent."""

import asyncio

import pytest

from peercore import Identity
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_life_scenarios import WithWill

pytestmark = pytest.mark.integration


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("fault", "away_s", "end"),
    [
        ("freeze", 5, "kill"),
        ("partition", 5, "stop"),
        ("partition", 200, "kill"),  # the will has left the logs
    ],
)
@simulated
async def test_a_will_is_armed_again_after_each_false_alarm(team, fault, away_s, end):
    async def start(host, **options):
        return await team.start(host, kind=WithWill, folder=None, key=Identity.create(), **options)

    watchers, sensor = [await start("home"), await start("office")], await start("sensor", will=("status", "gone"))
    seen = [[], []]
    for each, statuses in zip(watchers, seen, strict=True):
        await each.topics.subscribe("status", lambda message, statuses=statuses: statuses.append(message.payload))
    for each in (watchers[1], sensor):
        await each.members.add_seed(watchers[0].members.node.addresses[0])
    await asyncio.sleep(3)
    expected = []

    async def all_see(status):
        expected.append(status)
        await until(lambda: seen == [expected] * 2, within=120)

    for _ in range(2):
        with team.frozen("sensor") if fault == "freeze" else team.network.cut("sensor"):
            await all_see("gone")
            await asyncio.sleep(away_s)
        await until(lambda: len(sensor.topics.neighbours) == 2, within=300)
        await asyncio.sleep(5)
        await sensor.topics.publish("status", "here", retain=True)
        await all_see("here")
    if end == "kill":
        await team.kill("sensor")
        await all_see("gone")
    else:
        await sensor.stop()
    await asyncio.sleep(60)
    assert seen == [expected] * 2
    assert [each.topics.get_stats()["lost"] for each in watchers] == [0, 0]
