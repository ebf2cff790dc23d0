"""What a member knows goes on ageing while its machine sleeps."""

import asyncio

import pytest

from peercore.errors import RpcError
from tests.sim.mesh.scenario import simulated

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("asleep_s", [10, 700])
@simulated
async def test_a_member_that_wakes_brings_back_no_older_message(team, asleep_s):
    hub = await team.start("hub", create=True)
    laptop, got, own = await team.join(hub, "laptop"), [], []
    await laptop.topics.subscribe("deployments", lambda message: own.append(message.payload))
    await laptop.topics.publish("deployments", "allowed", qos=1, retain=True)
    await laptop.topics.publish("orders", "deploy now", qos=1)
    with team.suspended(laptop):
        await asyncio.sleep(20)
        hub = await team.restart(hub)
        await hub.topics.subscribe("#", lambda message: got.append(message.payload))
        await hub.topics.publish("deployments", "frozen", retain=True)
        await asyncio.sleep(asleep_s)
    await asyncio.sleep(60)
    await laptop.topics.publish("orders", "awake", qos=1)
    await asyncio.sleep(1)
    assert (got, own) == (["frozen", "awake"], ["allowed", "frozen"])


@simulated
async def test_coupling_fades_and_a_score_recovers_during_a_suspend(team):
    hub = await team.start("hub", create=True)
    hub.register_agent("echo", lambda method, params: params)
    laptop = await team.join(hub, "laptop", coupling_half_life=100)
    await laptop.call("hub:echo", "say", {})
    laptop.members.lower_score(hub.node.peer_id)
    coupling, score = laptop.coupling("hub"), laptop.members["hub"].score
    with team.suspended(laptop):
        await asyncio.sleep(100)
    assert 0 < laptop.coupling("hub") == pytest.approx(coupling / 2, rel=0.01)
    assert laptop.members["hub"].score > score + 0.001


@simulated
async def test_the_first_call_after_a_suspend_is_not_sent_to_a_member_that_has_died(team):
    hub = await team.start("hub", create=True)
    hub.register_agent("echo", lambda method, params: params)
    laptop = await team.join(hub, "laptop")
    await laptop.call("hub:echo", "say", {})
    with team.suspended(laptop):
        await team.kill(hub, loses_power=True)
        await asyncio.sleep(100)
    with pytest.raises(RpcError) as failure:
        await laptop.call("hub:echo", "say", {})
    assert failure.value.data["may_have_run"] is False
