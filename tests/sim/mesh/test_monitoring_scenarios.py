"""A member's metrics report the trouble of the whole mesh, and raise no false alerts."""

import asyncio

import pytest

from peercore import metrics
from peercore.errors import DoNotRetry, RetryLater
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until

SLOW_S = 15
GIVEN_UP_S = 60


class Payroll(Task):
    async def process(self):
        raise ConnectionError("the bank is down")


def reject(message):
    raise DoNotRetry("the order has no items")


def postpone(message):
    raise RetryLater(10)


def monitor_of(member):
    return metrics.Monitor(x=member._proxy_target)


def nonzero(member, metric):
    """Return the samples of a metric that are not zero, by the values of their own labels."""
    [family] = [each for each in monitor_of(member).collect() if each.name == f"peercore_mesh_{metric}"]
    return {tuple(each.labels.values())[1:]: each.value for each in family.samples if each.value}


@pytest.mark.integration
@simulated
async def test_one_members_metrics_have_the_stuck_work_and_dead_letters_of_all(team):
    hub = await team.start("hub", create=True, hub=True)
    shop = await team.join(hub, "shop")
    shop.on("order", reject)
    await hub.send("shop", "order")
    assert "no items" in team.errors.pop()
    shop.on("refund", postpone)
    await hub.send("shop", "refund")
    shop.tasks.serve(Payroll)
    shop.tasks.schedule(Payroll(), id="payroll", every=30)

    stuck = {("shop", "failing_schedules"): 1, ("shop", "retrying_messages"): 1}
    await until(lambda: nonzero(hub, "member_stuck_work") == stuck, within=90)
    assert nonzero(shop, "member_stuck_work") == stuck
    assert nonzero(hub, "member_dead_letters") == {("shop",): 1}
    assert monitor_of(hub).health()["status"] == "healthy"

    await shop.stop()
    await until(lambda: not nonzero(hub, "member_stuck_work"))
    assert nonzero(hub, "member_dead_letters") == {("shop",): 1}
    await hub.remove("shop")
    assert nonzero(hub, "member_dead_letters") == {}


@simulated
async def test_an_ephemeral_members_dead_letters_count_only_while_it_runs(team):
    hub = await team.start("hub", create=True, hub=True)
    worker = await team.join(hub, "worker", folder=None)
    worker.on("order", reject)
    await hub.send("worker", "order")
    assert "no items" in team.errors.pop()
    await until(lambda: nonzero(hub, "member_dead_letters") == {("worker",): 1})
    await worker.stop()
    await until(lambda: not nonzero(hub, "member_dead_letters"))
    assert hub.members["worker"].status == "left"


@pytest.mark.integration
@pytest.mark.parametrize(("count", "is_ephemeral"), [(1, False), (3, False), (3, True)])
@simulated
async def test_handlers_that_finish_after_their_sender_has_left_count_as_no_dropped_messages(team, count, is_ephemeral):
    hub = await team.start("hub", create=True, hub=True)
    shop = await team.join(hub, "shop")
    script = await team.join(hub, "script", **({"folder": None} if is_ephemeral else {}))
    handled = []
    shop.on("order", lambda message: handled.append(message.payload) or asyncio.sleep(SLOW_S))
    await asyncio.gather(*(script.send("shop", "order", number, wait=False) for number in range(count)))
    await until(lambda: handled)
    await script.stop()

    await asyncio.sleep(count * SLOW_S + GIVEN_UP_S)
    assert handled == list(range(count))
    assert shop.node.get_stats()["peers_given_up"] == 0
