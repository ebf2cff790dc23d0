"""What the scenarios rely on: failures come back, calls reach the member's loop, and each fault has its effect."""

import asyncio
import os

import pytest

from peercore.base import clock
from tests.sim.mesh.scenario import Event, simulated, until

pytestmark = pytest.mark.integration


async def wrong_answer(team):
    hub = await team.start("hub", create=True, hub=True)
    assert hub.name == "bub"


async def failing_handler(team):
    ann = await team.start("ann", create=True)
    ann.on("note", lambda _: 1 / 0)
    await ann.send("ann", "note")


async def endless_wait(team):
    await Event().wait()


async def missing_error(team):
    with pytest.raises(KeyError):
        pass


async def crash(team):
    os._exit(3)


@pytest.mark.parametrize(
    ("scenario", "report"),
    [
        (wrong_answer, r"in wrong_answer.*assert 'hub' == 'bub'.*hub logs: This hub cannot relay"),
        (failing_handler, "ann logs: .*ZeroDivisionError"),
        (endless_wait, r"still waits after 3600 s.*test_scenario\.py:\d+"),
        (missing_error, "DID NOT RAISE"),
        (crash, "has ended with 3"),
    ],
)
def test_a_failure_comes_back(scenario, report):
    with pytest.raises(pytest.fail.Exception, match=f"(?s){report}"):
        simulated(scenario)()


@simulated
async def test_calls_run_on_their_member_and_can_be_cancelled(team):
    async def agent(method, params):
        try:
            await asyncio.sleep(params[0])
            return clock.wall()
        finally:
            ended.append(params)

    ann, ended = team.make("server", name="ann", create=True), []
    ann.register_agent("clock", agent)
    await ann.start()
    bob = await team.join(ann, "bob", folder=None)
    team.step_clock(ann, 500)
    assert await bob.call("ann:clock", "read", [0]) - clock.wall() == pytest.approx(500, abs=0.1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(bob.call("ann:clock", "read", [100]), 1)
    await until(lambda: [100] in ended, within=1)
    call = asyncio.create_task(bob.call("ann:clock", "read", [100]))
    await asyncio.sleep(1)
    await team.kill(bob)
    with pytest.raises(ProcessLookupError):
        await call


@pytest.mark.parametrize("fault", ["cut", "frozen", "slow"])
@simulated
async def test_a_fault_lasts_as_long_as_its_block(team, fault):
    ann = await team.start("ann", create=True)
    await team.join(ann, "bob")
    faults = {"cut": team.network.cut("bob"), "frozen": team.frozen("bob"), "slow": team.slow("bob", delay_s=30)}
    with faults[fault]:
        await until(lambda: ann.members["bob"].status == "dead")
    await until(lambda: ann.members["bob"].status == "alive", within=120)


@simulated
async def test_a_cut_holds_for_a_host_that_comes_later(team):
    ann = await team.start("ann", create=True)
    with team.network.cut("ann"), pytest.raises(ConnectionError):
        await team.join(ann, "bob")
    await team.join(ann, "bob")


@simulated
async def test_a_folder_outlives_a_kill_and_goes_back_to_its_backup(team):
    ann = await team.start("ann", create=True)
    backup = team.back_up(ann)
    await (await ann.space("plan")).append("note", 1)
    await team.kill(ann, loses_power=True)
    ann = await team.restart(ann)
    assert (await anext((await ann.space("plan")).events())).payload == 1
    await team.restore(ann, backup)
    ann = await team.restart(ann)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext((await ann.space("plan")).events()), 5)
