"""Groups on bare nodes, where their timers matter, and the groups of a removed member."""

import asyncio
from contextlib import ExitStack

import pytest

from peercore.errors import DoNotRetry
from peercore.groups import BacklogFull, InvalidToken, gossip, protocol
from peercore.groups.channel import Channel
from peercore.node.errors import LinkLost
from tests.python.groups.members import Member, delivered
from tests.sim.mesh.removals import assert_refused, box_on_a_stale_ticket, make_void, tell_of_removal
from tests.sim.mesh.scenario import Event, simulated, until

pytestmark = pytest.mark.integration


async def start(team, number, *, keeps=False, **options):
    """Start the member that has this number's key. Unless it is told an address, each start has another."""

    def member(folder, **options):
        return Member(number, folder if keeps else None, **options)

    return await team.start(f"host{number}", kind=member, **options)


@simulated
async def test_the_membership_runs_only_while_there_is_a_group(team):
    ann = await start(team, 1)
    members = ann.groups._presence.members
    assert not members.running
    assert not ann.groups._is_ticking
    group = await ann.create()
    assert members.running
    await group.leave()
    await until(lambda: not members.running)


@simulated
async def test_an_idle_group_sends_nothing_although_a_member_lacks_a_change(team, monkeypatch):
    ann, ben, cat = await start(team, 1), await start(team, 2), await start(team, 3, keeps=True)
    dan = await start(team, 4, listen=None)
    group, quiet_ticks, request = await ann.create(ben, cat), [], Channel.request
    await cat.stop()
    await dan.groups.join(group.invite())
    await delivered(await (await ann.create(ben)).send("x"))

    def counted(*arguments):
        quiet_ticks.clear()
        return request(*arguments)

    monkeypatch.setattr(Channel, "request", counted)
    ann.groups.every(protocol._TICK_S, lambda: quiet_ticks.append(None))
    await until(lambda: len(quiet_ticks) > 10, within=300)
    assert not any(each.team._session.contacts for each in (ann, ben, dan))


@simulated
async def test_a_change_that_its_author_tells_nobody_goes_round_the_ring(team, monkeypatch):
    monkeypatch.setattr(gossip, "FANOUT", 0)
    ann, *others = [await start(team, number) for number in range(1, 6)]
    group = await ann.create(*others)
    await others.pop().stop()
    group._replica.commit(group._replica.draft(others[0].id, "viewer"))
    await until(lambda: all(each.team.members == group.members for each in others))


@simulated
async def test_a_member_without_a_directory_gets_an_idle_group_back(team):
    ann, ben = await start(team, 1), await start(team, 2)
    await ben.groups.join((await ann.create()).invite())
    address = ben.node.addresses[0]
    await ben.stop()
    await until(lambda: not ann.has_located_all and not ann.team._session.contacts)
    await until((await start(team, 2, listen=address)).groups.all)


@simulated
async def test_copies_are_bounded_and_go_when_the_absent_member_has_them(team):
    ann, ben = await start(team, 1), await start(team, 2, max_backlog_bytes=50_000)
    cat = await start(team, 3, keeps=True)
    group = await ann.create(ben, cat)
    await cat.stop()
    for count in range(1, 11):
        await group.send(bytes(10_000))
        await until(lambda: len(ben.got) == count)  # noqa: B023
    assert 0 < ben.groups.get_stats()["copies_bytes"] <= 50_000
    cat = await start(team, 3, keeps=True)
    await until(lambda: len(cat.got) == 10 and not ben.groups.get_stats()["copies_bytes"])


@simulated
async def test_a_sender_deletes_from_its_disk_what_another_member_has_delivered(team):
    ann, ben, cat = await start(team, 1, keeps=True), await start(team, 2), await start(team, 3, keeps=True)
    group, address = await ann.create(ben, cat), cat.node.addresses[0]
    await cat.stop()
    receipt = await group.send("hello")
    await until(lambda: receipt.status[ben.id] == "delivered")
    await ann.stop()
    cat = await start(team, 3, keeps=True, listen=address)
    await until(lambda: cat.got == ["hello"] and not ben.groups.get_stats()["copies_bytes"])
    ann = await start(team, 1, keeps=True)
    await until(lambda: [each.saved.batches for each in ann.groups._store.load()] == [[]])


@simulated
async def test_a_member_without_a_directory_gets_copies_while_another_is_still_away(team):
    ann, ben, cat, dan = [await start(team, number) for number in range(1, 5)]
    group, address = await ann.create(ben, cat, dan), cat.node.addresses[0]
    await dan.stop()
    receipt = await group.send(1)
    await until(lambda: receipt.status[cat.id] == "delivered")
    await cat.stop()
    await group.send(2)
    await until(lambda: 2 in ben.got)
    await ann.stop()
    cat = await start(team, 3, listen=address)
    await until(lambda: 2 in cat.got)


@simulated
async def test_an_absent_member_stops_nobody_and_the_counters_say_what_it_lost(team):
    ann = await start(team, 1, max_backlog_bytes=25_000)
    ben, cat = await start(team, 2), await start(team, 3, keeps=True)
    group, receipts = await ann.create(ben, cat), []
    await cat.stop()
    for number in range(10):
        receipts.append(await group.send([number, bytes(10_000)]))
        await until(lambda: receipts[-1].status[ben.id] == "delivered")
    assert [each.status[cat.id] for each in receipts] == ["failed"] * 8 + ["pending"] * 2
    await ben.stop()
    for _ in range(2):
        await group.send([None, bytes(10_000)])
    with pytest.raises(BacklogFull, match="all other members"):  # nobody would gain from a loss now
        await group.send([None, bytes(10_000)])
    stats = ann.groups.get_stats()
    assert stats["delivered"] + stats["failed"] + stats["pending"] == 2 * stats["sent"]


@simulated
async def test_failed_messages_do_not_arrive_after_those_of_the_senders_next_run(team):
    ann, ben, cat = [await start(team, number, keeps=True) for number in range(1, 4)]
    group, address = await ann.create(ben, cat), cat.node.addresses[0]
    await cat.stop()
    await group.send(["fails for cat", bytes(10_000)])
    await until(lambda: ben.got)
    await ann.stop()

    ann = await start(team, 1, keeps=True, max_backlog_bytes=15_000)
    await ann.team.send(["later", bytes(10_000)])
    await ben.stop()
    cat = await start(team, 3, keeps=True, listen=address)
    await until(lambda: cat.got)
    await cat.stop()

    ben = await start(team, 2, keeps=True)
    assert ben.groups.get_stats()["copies_bytes"]
    restarted = await start(team, 3, keeps=True, listen=address)
    await until(lambda: not ben.groups.get_stats()["copies_bytes"])
    assert [name for name, _ in cat.got + restarted.got] == ["later"]


@simulated
async def test_a_member_that_is_back_loses_no_more_however_slow_it_is(team):
    ann = await start(team, 1, max_backlog_bytes=50_000)
    ben, cat = await start(team, 2), await start(team, 3, keeps=True)
    group, address, got = await ann.create(ben, cat), cat.node.addresses[0], []
    await cat.stop()
    for _ in range(10):
        await group.send([None, bytes(10_000)])
    cat = await start(team, 3, keeps=True, listen=address)

    @cat.groups.on_message
    async def slowly(message):
        got.append(message.payload[0])
        await asyncio.sleep(0.02)

    while not got:
        await (await group.send([None, bytes(10_000)])).wait(0.01)
    for number in range(20):
        receipt = await group.send([number, bytes(10_000)])
    assert await delivered(receipt) == {ben.id, cat.id}
    assert got[-20:] == list(range(20))


@simulated
async def test_a_stuck_member_holds_up_nobody_and_can_be_removed(team):
    ann, ben, cat = await start(team, 1), await start(team, 2), await start(team, 3)
    group, go_on = await ann.create(ben, cat), Event()
    cat.groups.on_message(lambda _: go_on.wait())
    receipt = await group.send("x")
    await until(lambda: ben.got)
    await group.remove(cat.id)
    await until(lambda: not cat.groups.all())
    assert await receipt.wait(60) == {ben.id: "delivered", cat.id: "failed"}
    go_on.set()


@simulated
async def test_changes_on_both_sides_of_a_partition_meet_when_it_heals(team):
    ann, ben, cat, dan = everybody = [await start(team, number, keeps=True) for number in range(1, 5)]
    await (await ann.create(ben, cat, dan)).add(cat.id, "owner")
    await until(lambda: all(each.has_located_all and each.team.members == ann.team.members for each in everybody))
    left, right = ["host1", "host2"], ["host3", "host4"]
    with team.network.dropping(left, right), team.network.dropping(right, left):
        await asyncio.gather(ann.team.add(ben.id, "viewer"), cat.team.add(dan.id, "viewer"))
        await until(lambda: not any(each.team._session.contacts for each in everybody), within=300)
        assert ann.team.members != cat.team.members
    await until(lambda: all(each.team.members == ann.team.members for each in everybody))


async def overrule(team, everybody, how, *, checkpoints, is_heard_by_owner):
    """Overrule the admission of the last member while it is cut off. Return the receipt of its message."""
    ann, ben, cat, dan = everybody
    group = await ann.create(ben, cat)
    await group.add(ben.id, "admin")
    token, replica = ben.team.invite(), group._replica

    async def make_checkpoints():
        for _ in range(checkpoints):
            replica.commit(replica.history._with_checkpoint(replica.identity, replica.history.depth + 1))
            await group.add(ann.id, "owner")  # changes nothing, but stores and announces the checkpoint

    left, right = ["host1"], ["host2", "host4"]
    (right if is_heard_by_owner else left).append("host3")
    with ExitStack() as away:
        with team.network.dropping(left, right), team.network.dropping(right, left):
            if how == "revoked":
                await group.revoke(token)
            else:
                await (group.add(ben.id, "member") if how == "demoted" else group.remove(ben.id))
            await dan.groups.join(token)
            await asyncio.sleep(3)
            away.enter_context(team.network.cut("host4"))
            receipt = await dan.team.send("unaware")
            if not is_heard_by_owner:
                await make_checkpoints()
        await until(lambda: all(dan.id not in group.members for each in (ben, cat) for group in each.groups.all()))
        if is_heard_by_owner:
            await until(lambda: any(each.target == dan.id for each in replica.history.changes.values()))
            await make_checkpoints()
        await asyncio.sleep(30)
        assert cat.team._replica.history.generation == replica.history.generation
        assert set(receipt.status.values()) == {"pending"}
    return receipt


@pytest.mark.sampled
@pytest.mark.parametrize("how", ["revoked", "demoted", "removed"])
@pytest.mark.parametrize("checkpoints", [0, 1, 2])
@pytest.mark.parametrize("is_heard_by_owner", [True, False])
@simulated
async def test_a_peer_learns_that_its_admission_was_overruled(team, how, checkpoints, is_heard_by_owner):
    *_, dan = everybody = [await start(team, number, keeps=True) for number in range(1, 5)]
    receipt = await overrule(team, everybody, how, checkpoints=checkpoints, is_heard_by_owner=is_heard_by_owner)
    await until(lambda: not dan.groups.all())
    assert list(receipt.status.values()) == ["failed"] * 3
    assert not any(each.got for each in everybody)


@simulated
async def test_an_overruled_peer_learns_of_it_from_a_stored_checkpoint_and_can_join_again(team):
    ann, ben, cat, dan = everybody = [await start(team, number, keeps=True) for number in range(1, 5)]
    addresses = {each: each.node.addresses[0] for each in everybody}
    await overrule(team, everybody, "removed", checkpoints=2, is_heard_by_owner=True)
    with team.network.cut("host4"):
        await ben.stop()
        ann, cat, dan = [await team.restart(each, listen=addresses[each]) for each in (ann, cat, dan)]
        assert dan.groups.get_stats()["backlog_bytes"]
    await until(lambda: not dan.groups.all())
    assert not dan.groups.get_stats()["backlog_bytes"]
    await dan.groups.join(ann.team.invite())
    assert await delivered(await dan.team.send("back")) == {ann.id, cat.id}


def make_distant(monkeypatch, member):
    """Let a member start no exchange, and be slow to respond."""
    request = Channel.request

    async def delayed(channel, group, peer, *rest):
        if channel._node.peer_id == member.id:
            raise LinkLost("cut off")
        await asyncio.sleep(0.2 if peer == member.id else 0)
        return await request(channel, group, peer, *rest)

    monkeypatch.setattr(Channel, "request", delayed)


@simulated
async def test_an_inviter_on_an_old_copy_hears_of_its_revocation_from_a_plain_member(team, monkeypatch):
    ann, ben, cat = await start(team, 1, keeps=True), await start(team, 2), await start(team, 3)
    token, address = (await ann.create(ben)).invite(), ann.node.addresses[0]
    await ann.stop()
    backup = team.back_up(ann)
    ann = await team.restart(ann, listen=address)
    await ann.team.revoke(token)
    await team.restore(ann, backup)
    make_distant(monkeypatch, ben)
    await team.restart(ann)
    with pytest.raises(InvalidToken, match="revoked"):
        await cat.groups.join(token)


@simulated
async def test_a_member_that_starts_refuses_one_that_was_removed_meanwhile(team, monkeypatch):
    ann, ben, cat = await start(team, 1), await start(team, 2, keeps=True), await start(team, 3, keeps=True)
    group, address = await ann.create(ben, cat), cat.node.addresses[0]
    await until(lambda: ben.has_located_all)
    await asyncio.gather(ben.stop(), cat.stop())
    await group.remove(cat.id)
    make_distant(monkeypatch, ann)
    cat = await team.restart(cat, listen=address, allow=[ben.id])
    receipt = await cat.team.send("still here")
    ben = await team.restart(ben)
    assert (await delivered(receipt), ben.got) == (set(), [])


@simulated
async def test_a_request_of_a_later_release_is_refused_and_costs_no_score(team):
    ann, ben, reported = await start(team, 1), await start(team, 2), []
    group = await ann.create(ben)
    ben.groups._presence.members.on_invalid = reported.append
    request = list(group._replica.request(ben.id, [], []))
    ask = ann.groups._channel.request_directly
    assert "does not know" in await ask(ben.id, "peercore.groups.2.sync", ["later", request], 5)
    assert type(await ask(ben.id, "peercore.groups.2.sync", ["sync", [*request, "later"], "later"], 5)) is list
    assert reported == []


@simulated
async def test_a_removal_from_the_mesh_ends_the_calls_that_wait_and_refuses_later_ones(team):
    boss = await team.start("boss", create=True)
    ann = await team.join(boss, "ann")
    token, group = (await boss.groups.create("other")).invite(), await ann.groups.create("team", ["boss"])
    ann.groups.max_backlog_bytes = 1
    with team.frozen(boss):
        receipt = await group.send("fills the backlog")
        calls = receipt.wait(), group.send(1), group.send(2), group.add("boss", "admin"), ann.groups.join(token)
        waits = [asyncio.create_task(each) for each in (*calls, group.add("nobody"))]
        await asyncio.sleep(0.5)
        assert not any(each.done() for each in waits)
        tell_of_removal(boss, ann)
        await assert_refused(*waits)
    await assert_refused(receipt.wait(), group.send(3), group.leave(), ann.groups.create("new"), ann.groups.join(token))
    assert (list(receipt.status.values()), len(group.members)) == (["pending"], 2)
    await until(lambda: not group._session.contacts, within=300)


@simulated
async def test_a_void_member_delivers_its_stored_messages_when_it_has_joined_again(team):
    hub, box, ticket = await box_on_a_stale_ticket(team)
    group, got = await box.groups.create("team", ["hub"]), []
    group_id = group.id
    await group.send("stored")
    boss = await make_void(team, hub, box, ticket)
    await assert_refused(group.send("void"))
    await assert_refused((await team.restart(box)).groups.get(group_id).send("started void"))
    hub.groups.on_message(lambda message: got.append(message.payload))
    box = await team.restart("box", join=await boss.invite())
    await delivered(await box.groups.get(group_id).send("back"))
    assert got == ["stored", "back"]


@simulated
async def test_a_group_brings_no_forgotten_member_back_into_the_mesh(team):
    ann = await team.start("ann", create=True)
    bea, visitor = await team.join(ann, "bea"), await team.join(ann, "visitor", folder=None)
    await ann.groups.create("team", ["bea", "visitor"])
    await team.kill(visitor)
    await asyncio.sleep(90)
    bea = await team.restart(bea)
    await asyncio.sleep(5)
    assert set(ann.members) == set(bea.members) == {"ann", "bea"}


async def start_failing(team):
    """Return a group, and a member whose handler raises the last of a list of errors, with that list."""

    def store(message):
        if errors:
            raise errors[-1]
        ben.got.append(message.payload)

    ann, ben, errors = await start(team, 1), await start(team, 2, keeps=True), [OSError("the database is down")]
    ben.groups.on_message(store)
    return await ann.create(ben), ben, errors


@simulated
async def test_a_message_whose_handler_fails_stays_pending_and_is_retried_in_order(team):
    group, ben, errors = await start_failing(team)
    receipts = [await group.send(number) for number in range(3)]
    assert await receipts[0].wait(30.5) == {ben.id: "pending"}
    assert ben.groups.get_stats()["handlers_failed"] == 31
    assert len(team.errors) == 5
    assert all("raise DoNotRetry" in each for each in team.errors)

    errors.clear()
    assert await until(lambda: ben.got == [0, 1, 2]) < 1
    assert await delivered(receipts[-1]) == {ben.id}
    team.errors.clear()


@simulated
async def test_do_not_retry_skips_a_message_with_a_line_in_the_log(team):
    group, ben, errors = await start_failing(team)
    errors.append(DoNotRetry("malformed"))
    await (await group.send("bad")).wait(10)
    errors.clear()
    await (await group.send("good")).wait(10)
    assert ben.got == ["good"]
    assert ["malformed" in each for each in team.errors] == [True]
    team.errors.clear()


@simulated
async def test_a_failing_message_does_not_hold_up_a_stop_and_comes_again_after_it(team):
    group, ben, _ = await start_failing(team)
    receipt = await group.send("order")
    await asyncio.sleep(2.5)
    begun = team.now
    await ben.stop()
    assert team.now - begun < 1
    ben = await team.restart(ben)
    assert await delivered(receipt) == {ben.id}
    assert ben.got == ["order"]
    team.errors.clear()


@simulated
async def test_retries_end_when_the_receiver_is_removed(team):
    group, ben, _ = await start_failing(team)
    await group.send("order")
    await asyncio.sleep(2.5)
    await group.remove(ben.id)
    await until(lambda: not ben.groups.all())
    failures = ben.groups.get_stats()["handlers_failed"]
    await asyncio.sleep(10)
    assert ben.groups.get_stats()["handlers_failed"] == failures
    team.errors.clear()
