"""Presence and coupling."""

import math

import pytest
from waiting import until

from peercore.errors import RpcError, UnknownPeer
from peercore.mesh.coupling import Strength

pytestmark = pytest.mark.integration


def after(successes):
    return pytest.approx(1 - 0.95**successes, rel=0.01)


@pytest.fixture
async def team(meshes):
    ann = await meshes.found("ann")
    ben, cat = await meshes.join(ann, "ben"), await meshes.join(ann, "cat")
    for mesh in (ben, cat):

        async def who(method, params, name=mesh.name):
            return {"name": name}[method]

        mesh.register_agent("who", who)
        mesh.on("note", lambda message: None)
    await until(lambda: len(ann.agents.offers()) == 2)
    return ann, ben, cat


async def test_presence_is_read_heard_and_routed_by(team):
    (ann, ben, _), heard = team, []
    ann.on_member(lambda member: heard.append(member.presence))
    await ben.set_presence(mood="calm", energy=0.4)
    await until(lambda: {"mood": "calm", "energy": 0.4} in heard)
    assert {await ann.call("who", "name", where=lambda each: each.presence) for _ in range(4)} == {"ben"}
    for step in range(300):
        await ben.set_presence(mood=None, self=step)
    assert ben.members["ben"].presence == {"energy": 0.4, "self": 299}
    await until(lambda: ann.members["ben"].presence == {"energy": 0.4, "self": 299})
    assert ann.members["ben"].score == 1


async def test_refused_presence_changes_nothing(meshes):
    ann = await meshes.found("ann")
    await ann.set_presence(a="x" * 3000)
    with pytest.raises(ValueError, match="the limit is 4096"):
        await ann.set_presence(b="x" * 3000)
    with pytest.raises(TypeError):
        await ann.set_presence(a=None, c=object())
    await ann.set_presence(d=False)
    assert ann.members["ann"].presence.keys() == {"a", "d"}


async def test_successes_count_at_both_ends_and_choose_the_provider(team):
    ann, ben, _ = team
    await ann.call("ben:who", "name")
    await ann.send("ben", "note")
    await ben.call("ben:who", "name")
    with pytest.raises(RpcError):
        await ann.call("cat:who", "age")
    assert [ann.coupling("ben"), ben.coupling("ann")] == [after(2)] * 2
    assert ann.coupling("cat") == ben.coupling("ben") == 0
    assert {await ann.call("who", "name", prefer="coupled") for _ in range(4)} == {"ben"}
    assert {await ann.call("who", "name") for _ in range(4)} == {"ben", "cat"}
    with pytest.raises(ValueError, match="prefer must be"):
        await ann.call("who", "name", prefer="near")
    with pytest.raises(UnknownPeer):
        ann.coupling("dan")


async def test_the_ends_agree_up_to_twice_their_own(team):
    ann, ben, cat = team
    for mesh, unseen in ((ben, 1), (cat, 100)):
        for _ in range(2):
            await ann.call(f"{mesh.name}:who", "name")
        for _ in range(unseen):
            mesh._coupling.count(ann.node.peer_id)
    await until(lambda: ann.coupling("ben") == after(3) and ann.coupling("cat") / 2 == after(2))
    for claim in (1.0, 1.0, math.nan, "1"):
        await cat.node.request(ann.node.peer_id, "peercore.mesh.1.coupling", claim)
    assert ann.coupling("cat") / 2 == after(2)
    assert ann.members["cat"].has_low_score


def test_a_believed_value_grows_and_halves_too():
    strength = Strength(0.4, 0.6)
    strength.grow()
    assert strength.decay(20, half_life=10).value == pytest.approx(0.62 / 4)
