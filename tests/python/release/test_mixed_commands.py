"""The commands of one release on the folder of a running member of the other."""

import asyncio
import json
from functools import partial

import pytest

from tests.python.release.team import MIXED

pytestmark = pytest.mark.released


@pytest.mark.parametrize(("commands", "member"), MIXED)
async def test_the_member_follows_them_and_starts_again(team, commands, member):
    founder, run = await team.start(member, "founder", create=True), partial(team.command, commands, "founder")
    named, revoked = await asyncio.gather(run("invite", "boss"), run("invite", "nobody"))
    wishing = await team.start(member, "wishing", join=await founder.invite(), name="boss")
    boss = await team.start(commands, "other", join=named)
    assert [await each.ask("mesh.name") for each in (wishing, boss)] == ["boss-2", "boss"]
    await founder.sees("founder", "boss", "boss-2")

    await founder.ask("mesh.tasks.submit(Double(1), id='done')")
    await founder.ask("mesh.tasks.submit(Double(1), id='waiting', delay=3600)")
    await founder.until("(await mesh.tasks.get('done')).status", "done")
    listed, echoed, jobs, *_ = await asyncio.gather(
        run("members", "--json"),
        run("call", "founder:echo", "echo", "[1]"),
        run("jobs", "--json"),
        run("space", "plan", "set", "owners", "a", "1"),
        run("revoke", revoked),
    )
    assert [each["name"] for each in json.loads(listed)] == ["boss", "boss-2", "founder"]
    assert json.loads(echoed) == [1]
    assert {each["id"]: each["status"] for each in json.loads(jobs)} == {"done": "done", "waiting": "waiting"}
    await asyncio.gather(run("space", "plan", "append", "kind", "2"), run("jobs", "cancel", "waiting"))
    await run("remove", "boss-2")
    await wishing.until("mesh.is_removed")

    for is_restarted in (False, True):
        if is_restarted:
            await founder.stop()
            founder = await team.start(member, "founder")
        await founder.sees("founder", "boss")
        await founder.until("(await mesh.space('plan')).map('owners').get('a')", 1)
        await founder.until("[each.payload for each in (await mesh.space('plan')).history()]", [2])
        await founder.until("(await mesh.tasks.get('waiting')).status", "cancelled")
        await founder.ask(f"mesh.send('boss', 'number', {is_restarted:d})")
    await team.has_got("other", "mail", "founder", [0, 1])
    assert "revoked" in await team.refusal(member, revoked)
