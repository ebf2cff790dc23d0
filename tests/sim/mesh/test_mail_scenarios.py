"""`mesh.send`, `mesh.on` and `mesh.catch_up` where their timers matter."""

import asyncio
import random
from contextlib import ExitStack
from contextvars import ContextVar

import pytest

from peercore import cbor
from peercore.errors import MailboxFull, MessageTooLarge, NodeClosed, UnknownPeer
from peercore.mesh.mail import channel, mail, route
from peercore.mesh.mail.letter import BATCH_TYPE
from peercore.mesh.wake import sleeper
from peercore.mesh.wake.subscription import REQUEST_TYPE
from tests.sim.mesh.scenario import Event, simulated, until

pytestmark = pytest.mark.integration


def collect(mesh, message_type="note"):
    got = []
    mesh.on(message_type, lambda message: got.append(message.payload))
    return got


def count(mesh, name="waiting"):
    return mesh.mail.get_stats()[name]


async def sees(mesh, name, living=True):
    await until(lambda: name in mesh.members and mesh.members[name].is_living == living)


async def send_all(mesh, name, payloads):
    await asyncio.gather(*(mesh.send(name, "note", each) for each in payloads))


async def pair(team, name="ann", **options):
    first = await team.start(name, create=True, **options)
    ben = await team.join(first, "ben")
    await sees(first, "ben")
    return first, ben


@simulated
async def test_send_returns_after_the_handler_and_makes_only_the_files_it_needs(team):
    (ann, ben), got = await pair(team), []

    @ben.on("note")
    async def note(message):
        await asyncio.sleep(route._RECEIVER_TIMEOUT_S / 2)
        got.append((message.sender, message.payload))

    def files(*members):
        return [path for each in members for path in team.folder(each).glob("mail/*")]

    assert not files(ann, ben)
    await ann.send("ben", "note", {"n": 1})
    await ben.send(ben.node.peer_id, "note")
    assert got == [("ann", {"n": 1}), ("ben", None)]
    assert not files(ann)
    assert count(ben, "stored") == 0
    await ann.send("ben", "without a handler")
    await asyncio.gather(ann.stop(), ben.stop())
    assert {path.stat().st_mode & 0o777 for path in files(ann, ben)} == {0o600}


@simulated
async def test_concurrent_sends_of_any_size_keep_the_order_of_their_calls(team):
    ann, ben = await pair(team)
    got, payloads = collect(ben), [0, random.Random(0).randbytes((10 << 20) - 4096), *range(1, 30)]
    await send_all(ann, "ben", payloads)
    assert got == payloads


@simulated
async def test_what_cannot_be_sent_is_named(team):
    ann, _ = await pair(team)
    with pytest.raises(UnknownPeer, match="nobody"):
        await ann.send("nobody", "note")
    with pytest.raises(MessageTooLarge):
        await ann.send("ben", "note", bytes(10 << 20))
    with pytest.raises(TypeError):
        await ann.send("ben", "note", object())
    await ann.stop()
    with pytest.raises(NodeClosed):
        await ann.send("ben", "note")


@simulated
async def test_a_send_waits_for_the_news_of_a_name(team):
    ann = await team.start("ann", create=True)
    sending = asyncio.create_task(send_all(ann, "ben", range(3)))
    await asyncio.sleep(mail._NEWS_TIMEOUT_S / 2)
    ben = await team.join(ann, "ben")
    await sending
    got = collect(ben)
    await until(lambda: got == [0, 1, 2])


@simulated
async def test_a_missing_or_failing_handler_holds_up_no_other_type(team):
    ann, ben = await pair(team)
    ben.on("bad", lambda _: 1 / 0)
    notes = collect(ben)
    for number, message_type in enumerate(["late", "bad", "note", "late"]):
        await ann.send("ben", message_type, number)
    assert (notes, count(ben, "handlers_failed")) == ([2], 1)
    assert "ZeroDivisionError" in team.errors.pop()
    late = collect(ben, "*")
    await ann.send("ben", "late", 4)
    assert late == [0, 3, 4]


@pytest.mark.parametrize("names", ["ab", "a"])
@simulated
async def test_handlers_send_back(team, names):
    server, got = await team.start("server", create=True), []
    players = [await team.join(server, name) for name in names]
    for player in players:
        for name in names:
            await sees(player, name)

        @player.on("ball")
        async def ball(message, player=player):
            got.append(message.payload)
            if message.payload < 9:
                await player.send(message.sender, "ball", message.payload + 1)

    begun = team.now
    await players[0].send(names[-1], "ball", 0)
    await until(lambda: got == list(range(10)))
    assert team.now - begun < route._RECEIVER_TIMEOUT_S  # so no timeout has ended a wait for each other


@simulated
async def test_without_a_folder_a_handler_is_told_that_it_waits_for_itself(team):
    ann, errors = await team.start("ann", folder=None, create=True), []

    @ann.on("ball")
    async def ball(message):
        errors.extend(await asyncio.gather(ann.send("ann", "note"), return_exceptions=True))

    await asyncio.gather(ann.send("ann", "ball"), until(lambda: errors), return_exceptions=True)
    assert "wait for each other" in str(errors[0])


@simulated
async def test_a_slow_handler_holds_up_no_send_and_a_stop_waits_for_it(team):
    (ann, ben), got, may_end = await pair(team), [], Event()
    ben.on("note", lambda message: got.append(message.payload) or may_end.wait())
    await send_all(ann, "ben", range(3))
    assert got == [0]
    asyncio.get_running_loop().call_later(mail._STOP_TIMEOUT_S - 1, may_end.set)
    await ben.stop()
    assert may_end.is_set()
    await ben.start()
    await until(lambda: not count(ann))
    assert got == [0, 1, 2]


@simulated
async def test_a_cancelled_send_keeps_its_place(team):
    ann, ben = await pair(team)
    got = collect(ben)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(ann.send("ben", "note", 0), 0.0005)  # less than the way to ben takes
    await ann.send("ben", "note", 1)
    assert got == [0, 1]


@simulated
async def test_a_hub_sends_and_receives(team):
    hub, ben = await pair(team, "hub", hub=True)
    ann, at_hub = await team.join(hub, "ann"), collect(hub)
    await ben.stop()
    await sees(hub, "ben", living=False)
    await ann.send("hub", "note", 1)
    await hub.send("ben", "note", 2)
    got = collect(await team.restart(ben))
    await until(lambda: at_hub + got == [1, 2])


@simulated
async def test_a_sender_without_a_folder_is_told_if_nobody_takes_the_message(team):
    ann, ben = await pair(team)
    await ben.stop()
    guest = await team.join(ann, "guest", folder=None)
    for name in ("ann", "ben"):  # one has no handler, and the other sleeps
        with pytest.raises(ConnectionError, match=name):
            await guest.send(name, "note")
    assert not count(guest)


@simulated
async def test_catch_up_needs_a_hub_and_waits_for_one_that_returns(team):
    hub, ben = await pair(team, "hub", hub=True)
    await hub.stop()
    await sees(ben, "hub", living=False)
    begun = team.now
    with pytest.raises(TimeoutError, match=r"no hub has responded within 30 s$"):
        await ben.catch_up()
    assert 30 <= team.now - begun < 31
    waiting = asyncio.create_task(ben.catch_up())
    hub = await team.restart(hub)
    await waiting

    waiting = asyncio.create_task(hub.catch_up(60))
    with pytest.raises(TimeoutError, match="this member knows none"):
        await hub.catch_up()
    await hub.stop()
    with pytest.raises(NodeClosed):
        await waiting


@simulated
async def test_catch_up_passes_over_a_silent_hub(team):
    hub, ben = await pair(team, "hub", hub=True)
    silent, asked = await team.join(hub, "silent", hub=True), []
    silent._waker.detach()
    silent.node.on(REQUEST_TYPE, asked.append)
    await until(lambda: ben.get_stats()["hubs_living"] == 2)
    begun = team.now
    await ben.catch_up()
    assert asked
    assert team.now - begun < sleeper._SILENCE_S + 1


@simulated
async def test_a_hub_that_is_restored_in_a_moment_gets_the_earlier_mail_again(team):
    ann = await team.start("ann", create=True)
    hub = await team.join(ann, "hub", hub=True)
    await (await team.join(ann, "bob")).stop()
    await asyncio.sleep(2)
    backup = team.back_up(hub)
    await ann.send("bob", "note", 1)
    await team.kill(hub)
    await team.restore(hub, backup)
    await team.restart(hub)
    await ann.send("bob", "note", 2)
    await ann.stop()
    got = collect(await team.restart("bob"))
    await until(lambda: got == [1, 2])


# -- batches


async def hub_and_absent_bob(team):
    hub = await team.start("hub", create=True, hub=True)
    await (await team.join(hub, "bob")).stop()
    return hub


@pytest.mark.parametrize("size", [10, 100_000], ids=["unstored", "several batches"])
@simulated
async def test_no_send_waits_for_a_later_handler(team, size):
    ann = await team.start("ann", create=True)
    bob, got = await team.join(ann, "bob"), []
    bob.on("note", lambda message: got.append(message.payload[0]))
    bob.on("slow", lambda message: asyncio.sleep(2.5))

    async def timed(number, kind):
        await ann.send("bob", kind, [number, bytes(size)])
        return round(team.now - begun)

    begun, kinds = team.now, ["note", "note", "unknown", "note", "slow", "note"]
    assert await asyncio.gather(*map(timed, range(6), kinds, strict=False)) == [0, 0, 0, 0, 3, 3]
    assert got == [0, 1, 3, 5]


@simulated
async def test_a_send_waits_for_its_handler_although_a_skipped_message_takes_it_to_a_hub(team):
    hub, ben = await pair(team, "hub", hub=True)
    ann = await team.join(hub, "ann")
    ben.on("note", lambda message: asyncio.sleep(1))
    await asyncio.gather(ann.send("ben", "unknown"), ann.send("ben", "note"))
    assert count(ben, "received") == 1


@simulated
async def test_a_long_burst_is_not_stored_while_it_moves(team):
    ann = await team.start("ann", create=True)
    (await team.join(ann, "bob")).on("note", lambda message: asyncio.sleep(0.01))
    await send_all(ann, "bob", range(1200))
    assert team.now > 12
    assert count(ann, "stored") == 0


@pytest.mark.parametrize("through_hub", [False, True])
@simulated
async def test_a_kill_within_a_batch_repeats_only_the_running_message(team, monkeypatch, through_hub):
    monkeypatch.setattr(channel, "_FIRST_BATCH_BYTES", 1 << 20)
    ann, got = await team.join(await hub_and_absent_bob(team), "ann"), []

    async def handle(message):
        got.append(message.payload)
        if len(got) == 1:  # no confirmation gets out, so only the receiver's own marks prevent repeats
            faults.enter_context(team.network.dropping(["bob"], ["ann", "hub"]))
        if len(got) == 11:
            await asyncio.sleep(1)

    if through_hub:
        await send_all(ann, "bob", range(100))
    (await team.restart("bob")).on("note", handle)
    with ExitStack() as faults:
        await sees(ann, "bob")
        sending = asyncio.ensure_future(send_all(ann, "bob", () if through_hub else range(100)))
        await until(lambda: len(got) == 11)
        await team.kill("bob")
    after = collect(await team.restart("bob"))
    await sending
    await until(lambda: 99 in after)
    assert after == list(range(10, 100))


@simulated
async def test_a_handler_that_is_set_within_a_batch_gets_its_messages_in_order(team):
    ann = await team.start("ann", create=True)
    bob, got = await team.join(ann, "bob"), []
    bob.on("switch", lambda message: bob.on("note", lambda note: got.append(note.payload)))
    await asyncio.gather(*(ann.send("bob", kind, n) for n, kind in enumerate(["note", "switch", "note"])))
    await until(lambda: got == [0, 2])


@simulated
async def test_each_handler_has_a_task_and_a_context_of_its_own(team):
    ann, variable, seen = await team.start("ann", create=True), ContextVar("request", default=None), []

    @(await team.join(ann, "bob")).on("note")
    def handle(message):
        seen.append((variable.get(), asyncio.current_task()))
        variable.set(message.payload)

    await send_all(ann, "bob", range(3))
    assert [value for value, _ in seen] == [None] * 3
    assert len({task for _, task in seen}) == 3


@simulated
async def test_a_slow_handler_holds_up_no_other_senders_mail_at_a_hub(team):
    hub = await hub_and_absent_bob(team)
    for name, kinds in (("ann", ["slow", "note"]), ("cal", ["note", "late"])):
        sender = await team.join(hub, name)
        for kind in kinds:
            await sender.send("bob", kind, name)
        await sender.stop()
    bob = await team.restart("bob")
    bob.on("slow", lambda message: asyncio.sleep(50))
    got = collect(bob)
    await until(lambda: got == ["cal"], within=5)
    await hub.send("bob", "note", "hub")
    assert got == ["cal", "hub"]
    late = collect(bob, "late")
    await until(lambda: late, within=5)
    await until(lambda: got == ["cal", "hub", "ann"])


@simulated
async def test_a_letter_without_a_seal_counts_only_as_from_the_links_peer(team):
    ann = await team.start("ann", create=True)
    bob, cal = await team.join(ann, "bob"), await team.join(ann, "cal")
    got, item = collect(bob), [bytes(16), "note", cbor.encode("forged")]
    offer = ["offer", 0, None, ann.node.peer_id, [item, 7, [b"short", b"x"]]]
    _, verdicts, _ = await cal.node.request(bob.node.peer_id, BATCH_TYPE, offer)
    assert [each[0] for each in verdicts] == ["refused"] * 3
    assert got == []


@pytest.mark.parametrize("first", ["late", "unknown"])
@simulated
async def test_sends_without_a_folder_go_on_after_a_late_or_skipped_one(team, first):
    ann = await team.start("ann", create=True)
    bob = await team.join(ann, "bob", folder=None)
    ann.on("late", lambda message: asyncio.sleep(3.5))
    ann.on("note", lambda message: asyncio.sleep(0.1))
    outcomes = await asyncio.gather(
        *(bob.send("ann", kind) for kind in [first] + ["note"] * 99), return_exceptions=True
    )
    assert outcomes[1:] == [None] * 99


@pytest.mark.parametrize("line", [{"bytes_per_s": 32_000}, {"bytes_per_s": 125_000, "delay_s": 1}])
@simulated
async def test_batches_stay_small_on_a_slow_line(team, line):
    ann = await team.start("ann", create=True)
    with team.slow("bob", **line):
        bob, got = await team.join(ann, "bob", folder=None), collect(ann)
        await sees(bob, "ann")
        await send_all(bob, "ann", [random.randbytes(1000) for _ in range(300)])
    assert (len(got), count(bob, "stored")) == (300, 0)


@simulated
async def test_a_handler_that_keeps_being_cancelled_holds_up_no_other_sender(team):
    hub = await hub_and_absent_bob(team)
    for name, kind in (("ann", "cancelled"), ("cal", "note")):
        await (sender := await team.join(hub, name)).send("bob", kind, name)
        await sender.stop()

    async def cancelled(message):
        raise asyncio.CancelledError

    bob = await team.restart("bob")
    bob.on("cancelled", cancelled)
    got = collect(bob)
    await until(lambda: got, within=10)


@simulated
async def test_a_type_that_cannot_be_encoded_fails_only_its_own_send(team):
    ann, ben = await pair(team)
    got = collect(ben)
    outcomes = await asyncio.gather(
        *(ann.send("ben", k, 1) for k in ("note", "\udcff", "note")), return_exceptions=True
    )
    assert isinstance(outcomes[1], ValueError)
    assert got == [1, 1]


@simulated
async def test_a_removed_receiver_leaves_the_rest_of_its_batch(team):
    ann, ben = await pair(team)
    ben.on("note", lambda message: asyncio.sleep(0.5))
    sending = asyncio.gather(*(ann.send("ben", "note") for _ in range(200)), return_exceptions=True)
    await ann.remove("ben")
    await until(lambda: ben.is_removed)
    handled = count(ben, "received")
    await asyncio.sleep(10)
    assert count(ben, "received") <= handled + 1
    assert isinstance((await sending)[-1], UnknownPeer)


@simulated
async def test_a_loss_of_power_repeats_nothing_that_was_handled_five_seconds_ago(team):
    ann = await team.join(hub := await hub_and_absent_bob(team), "ann")
    await send_all(ann, "bob", range(5))
    await ann.stop()
    got = collect(await team.restart("bob"))
    await until(lambda: len(got) == 5)
    await asyncio.gather(hub.stop(), asyncio.sleep(5.1))
    await team.kill("bob", loses_power=True)
    again, ann = collect(await team.restart("bob")), await team.restart(ann)
    await until(lambda: not count(ann))
    assert again == []


def collect_slowly(mesh):
    got = []

    @mesh.on("note")
    async def note(message):
        await asyncio.sleep(1)
        got.append(message.payload)

    return got


@pytest.mark.parametrize("options", [{}, {"folder": None}], ids=["own disk", "hub"])
@simulated
async def test_a_send_without_waiting_returns_before_any_handler_and_outlives_its_sender(team, options):
    hub, ben = await pair(team, "hub", hub=True)
    got = collect_slowly(ben)
    web = await team.join(hub, "web", **options)
    await asyncio.gather(*(web.send("ben", "note", number, wait=False) for number in range(10)))
    assert not got
    await web.stop()
    await until(lambda: got == list(range(10)))


@pytest.mark.parametrize("cause", ["no hub", "full hub", "full disk"])
@simulated
async def test_a_send_without_waiting_waits_if_nobody_can_store_it(team, cause):
    ann, ben = await pair(team, hub=cause == "full hub")
    got = collect_slowly(ben)
    sender = ann if cause == "full disk" else await team.join(ann, "web", folder=None)
    team.disk(ann).is_full = True
    earlier = asyncio.ensure_future(sender.send("ben", "note", 0))
    await asyncio.sleep(0.5)
    await asyncio.gather(earlier, *(sender.send("ben", "note", number, wait=False) for number in range(1, 12)))
    assert got == list(range(12))

    await ben.stop()
    with pytest.raises(ConnectionError if cause == "no hub" else MailboxFull):
        await sender.send("ben", "note", wait=False)
