"""Handlers that are added straight after a space is opened get what was merged before."""

import asyncio

import pytest
from waiting import SAFETY_S, until

from peercore.mesh.spaces.state import unheard
from peercore.mesh.spaces.tools import Tools

pytestmark = pytest.mark.integration


def listen(space):
    heard = []
    space.on_change(lambda change: heard.append((change.name, change.key, change.value, change.author)))
    return heard


async def returned(meshes, change):
    """Return a member that has started again, and has merged what `change` did meanwhile."""
    ann = await meshes.found("ann")
    (space := await ann.space("plan")).map("m").update(same=0, gone=0, set=0)
    await (await (ben := await meshes.join(ann, "ben")).space("plan")).sync()
    await ben.stop()
    change(space)
    await ben.start()
    await (await ben._spaces.open_for_command("plan", None)).sync()
    return ben, space


def change_all(space):
    for value in (1, 2):
        space.map("m")["set"] = value
        space.counter("c").add(value)
    del space.map("m")["gone"]
    space.set("s").add("item")


@pytest.mark.parametrize("has_timeout", [False, True])
async def test_first_handlers_get_the_latest_change_of_each_key(meshes, has_timeout):
    ben, _ = await returned(meshes, change_all)
    space = await (asyncio.wait_for(ben.space("plan"), SAFETY_S) if has_timeout else ben.space("plan"))
    first, second = listen(space), listen(space)
    await space.sync()
    expected = {("m", "set", 2, "ann"), ("m", "gone", None, None), ("c", None, 3, "ann"), ("s", "item", True, "ann")}
    assert (set(first), len(first), first) == (expected, 4, second)


@pytest.mark.parametrize("other", [{"name": "new"}, {"name": "new", "keep": 60}, {"name": "new", "keep": -1}])
async def test_spaces_may_be_opened_together(meshes, other):
    ben, _ = await returned(meshes, change_all)
    space, _ = await asyncio.gather(ben.space("plan"), ben.space(**other), return_exceptions=True)
    heard = listen(space)
    await until(lambda: not space._state.unheard.is_offered)
    late = listen(space)
    await space.sync()
    assert (len(heard), late) == (4, [])


async def test_later_handlers_get_only_later_changes(meshes):
    ben, _ = await returned(meshes, change_all)
    space = await ben.space("plan")
    await asyncio.sleep(0)
    late, again = listen(space), listen(await ben.space("plan"))
    space.map("m")["own"] = 1
    await space.sync()
    assert late == again == [("m", "own", 1, "ben")]


async def test_a_key_that_the_program_has_replaced_is_not_reported(meshes):
    ben, _ = await returned(meshes, lambda space: space.map("m").update(set=1, new=1))
    (space := await ben.space("plan")).map("m")["set"] = 5
    heard = listen(space)
    await space.sync()
    assert heard == [("m", "new", 1, "ann")]


async def test_the_kept_keys_are_bounded_and_a_loss_is_reported(meshes, caplog):
    keys = [f"{number:03}".ljust(64 << 10) for number in range(260)]
    ben, _ = await returned(meshes, lambda space: space.map("m").update(dict.fromkeys(keys, 1)))
    heard, budget = listen(await ben.space("plan")), ben._spaces._run._shared.unheard
    await until(lambda: len(heard) == 255)
    assert "missed 5 changes" in caplog.text
    assert budget == unheard.Budget()


async def test_a_command_leaves_the_changes_for_the_first_handlers(meshes):
    ben, _ = await returned(meshes, lambda space: space.map("m").update(set=1))
    space_of_command = await ben._spaces.open_for_command("plan", None)
    await Tools(space_of_command).set("note", 1)
    await space_of_command.sync()

    space = await ben.space("plan")
    heard = listen(space)
    await space.sync()
    assert ("m", "set", 1, "ann") in heard
