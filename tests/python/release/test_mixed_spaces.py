"""Spaces whose holders run the last release and this one."""

import pytest

from tests.python.release.team import LAST, NEW

pytestmark = pytest.mark.released

SPACE = "(await mesh.space('plan'))"
CONTENT = f"[{SPACE}.counter('writes').value, len({SPACE}.history())]"
WRITE = f"{SPACE}.counter('writes').add() or await {SPACE}.append('note', bytes({{}}))"
# Unlike setattr, this fails if the attribute has been renamed.
PATCH = "__import__('unittest.mock').mock.patch.object"


async def test_news_and_syncs_reach_the_holders_of_both_releases(team):
    members = {"m0": await team.start(NEW, "m0", create=True)}
    for number in range(1, 11):
        members[f"m{number}"] = await team.join(LAST if number % 3 == 1 else NEW, f"m{number}", members["m0"])
    for member in members.values():
        await member.ask(SPACE)
    for member in members.values():
        await member.until(f"len({SPACE}._replica.holders)", 10)
        await member.ask(WRITE.format(20_000))
    for member in members.values():
        await member.until(CONTENT, [11, 11])
    assert await members["m0"].ask(f"{SPACE}._replica.exchange.overlay.is_tree")

    members.pop("m0").process.kill()
    for count, name in enumerate(("m1", "m2"), 12):
        await members[name].ask(WRITE.format(10))
        assert await members[name].ask(f"await {SPACE}.sync()") == sorted(members.keys() - {name})
        assert [await each.ask(CONTENT) for each in members.values()] == [[count, count]] * 10


async def test_an_older_hub_takes_the_last_writes_of_a_member_that_stops(team):
    hub = await team.start(LAST, "hub", create=True, hub=True)
    worker = await team.join(NEW, "worker", hub)
    # Without news and digests, only the handover can bring the writes to the hub.
    await worker.ask(f"{PATCH}({SPACE}._replica.channel, 'reserve', return_value=False).start() and None")
    await worker.ask(f"{PATCH}({SPACE}._replica.exchange, '_send_digests').start() and None")
    await worker.ask(WRITE.format(10))
    await worker.stop()
    assert await hub.ask(CONTENT) == [1, 1]
