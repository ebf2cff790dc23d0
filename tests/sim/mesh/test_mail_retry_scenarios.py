"""A message whose handler fails is retried, and finally kept as a dead letter."""

import asyncio
import itertools
import logging
import math
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from peercore.errors import DoNotRetry, RequestFailed, RetryLater
from peercore.mesh.mail import dead_letters, replayer, retries
from peercore.mesh.mail.channel import Channel
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_mail_loss_scenarios import lines
from tests.sim.mesh.test_mail_scenarios import collect, count, hub_and_absent_bob, pair

pytestmark = pytest.mark.integration


def fail(team, mesh, errors, **options):
    """Let the handler of "order" raise these errors in turn, and then succeed. Return the times of its attempts."""
    attempts = []
    errors = iter(errors)

    @mesh.on("order", **options)
    async def order(message):
        attempts.append(team.now)
        if error := next(errors, None):
            raise error

    return attempts


def delays(attempts):
    return [round(later - earlier, 1) for earlier, later in itertools.pairwise(attempts)]


def expect_failures(team, number):
    assert ["The handler of" in each for each in team.errors] == [True] * number
    team.errors.clear()


async def errors_of(mesh):
    return [letter.error for letter in await mesh.dead_letters()]


@pytest.mark.parametrize(
    ("options", "errors", "expected_delays", "dead"),
    [
        ({}, [KeyError(1)], [], ["KeyError: 1"]),
        ({}, [ValueError("\udc80")], [], [r"ValueError: \udc80"]),
        ({}, [RetryLater(7), RetryLater(0)], [7, 0.1], []),
        ({}, [asyncio.CancelledError] * 5, [0.1, 0.2, 0.4, 0.8], ["CancelledError"]),
        ({}, [BaseException] * 5, [0.1, 0.2, 0.4, 0.8], ["BaseException"]),
        ({"retries": 3}, [OSError] * 3, [1, 2, 4], []),
        ({"retries": 3}, [DoNotRetry("invalid")], [], ["DoNotRetry: invalid"]),
        ({"retries": 1}, [RetryLater(5), OSError, KeyError], [5, 1], ["KeyError"]),
    ],
)
@simulated
async def test_a_failed_message_is_retried_before_the_next_one(team, options, errors, expected_delays, dead):
    ann, ben = await pair(team)
    attempts = fail(team, ben, errors, **options)
    notes = collect(ben)
    await asyncio.gather(ann.send("ben", "order"), ann.send("ben", "note"))
    await until(lambda: notes)
    assert delays(attempts) == expected_delays
    assert await errors_of(ben) == dead
    expect_failures(team, len(dead))


@pytest.mark.parametrize(("first", "expected"), [(100, [100, 200, 300, None]), (400, [400, 400, 400, None])])
def test_the_backoff_stops_growing_at_five_minutes_or_at_the_first_delay(first, expected):
    state = retries.RetryState()
    assert [state.after_exception(OSError(), retries.RetryPolicy(3, first)) for _ in expected] == expected


@simulated
async def test_each_attempt_and_the_dead_letter_have_the_original_payload(team):
    ann, ben = await pair(team)
    ben.on("order", lambda message: message.payload.pop() / 0, retries=1)
    await ann.send("ben", "order", [1])
    await team.kill(ben, loses_power=True)
    (letter,) = await (await team.restart(ben)).dead_letters()
    assert (letter.sender, letter.type, letter.payload) == ("ann", "order", [1])
    assert letter.error == "ZeroDivisionError: division by zero"
    expect_failures(team, 1)


@simulated
async def test_a_postponed_message_is_logged_and_finally_given_up(team, monkeypatch):
    monkeypatch.setattr(retries, "_MAX_POSTPONED_S", 100)
    ann, ben = await pair(team)
    attempts = fail(team, ben, itertools.repeat(RetryLater(math.inf)))
    await ann.send("ben", "order")
    await until(lambda: lines(team, ben, "postponed"))
    assert 60 <= team.now - attempts[0] < 61
    await until(lambda: count(ben, "dead_letters"))
    assert len(lines(team, ben, "postponed")) == 1
    expect_failures(team, 1)


@simulated
async def test_many_retrying_senders_hold_up_no_other_sender_at_a_hub(team):
    hub = await hub_and_absent_bob(team)
    for number in range(33):
        guest = await team.join(hub, f"guest{number}", folder=None)
        await guest.send("bob", "order")
        await guest.stop()
    await hub.send("bob", "note")
    bob = team.make("bob")
    fail(team, bob, itertools.repeat(RetryLater(600)))
    notes = collect(bob)
    await bob.start()
    await until(lambda: notes, within=15)


@simulated
async def test_a_hub_repeats_a_failed_offer_while_another_senders_message_is_retried(team, monkeypatch):
    hub = await hub_and_absent_bob(team)
    for name, message_type in [("ann", "order"), ("cat", "note")]:
        sender = await team.join(hub, name)
        await sender.send("bob", message_type)
        await sender.stop()
    offer = Channel.offer
    failing_sender = sender.node.peer_id
    offered_at = []

    async def fail_twice(channel, receiver, skipped_in, sender_id, *arguments):
        if sender_id == failing_sender:
            offered_at.append(team.now)
            if len(offered_at) <= 2:
                raise RequestFailed("the handler was cancelled")
        return await offer(channel, receiver, skipped_in, sender_id, *arguments)

    monkeypatch.setattr(Channel, "offer", fail_twice)
    bob = team.make("bob")
    attempts = fail(team, bob, [RetryLater(600)])
    notes = collect(bob)
    await bob.start()
    await until(lambda: notes, within=15)
    assert delays(offered_at) == pytest.approx([3, 3], abs=0.5)
    assert len(attempts) == 1


@pytest.mark.parametrize("is_killed", [False, True])
@simulated
async def test_the_wait_neither_delays_a_shutdown_nor_counts_as_a_crash(team, is_killed):
    hub = await hub_and_absent_bob(team)
    await hub.send("bob", "order")
    for _ in range(8):
        bob = team.make("bob", grace=30)
        attempts = fail(team, bob, [OSError], retries=1, retry_delay=100)
        await bob.start()
        await until(attempts.__len__)
        await (team.kill(bob) if is_killed else bob.stop())
        assert team.now < attempts[0] + 0.4
    assert count(hub) == 1


@pytest.mark.parametrize("removed", ["ben", "cat"])
@simulated
async def test_removing_either_member_ends_the_retries(team, removed):
    ann, ben = await pair(team)
    cat = await team.join(ann, "cat")
    attempts = fail(team, ben, [RetryLater(20)])
    await cat.send("ben", "order")
    await ann.remove(removed)
    await asyncio.sleep(30)
    assert len(attempts) == 1


@simulated
async def test_a_handler_that_stops_its_member_and_fails_leaves_a_dead_letter(team):
    ann, ben = await pair(team)

    @ben.on("order")
    async def order(message):
        await ben.stop()
        raise KeyError

    await ann.send("ben", "order")
    await until(lambda: team.errors)
    await ben.start()
    await until(lambda: not count(ann))
    assert await errors_of(ben) == ["KeyError"]
    expect_failures(team, 1)


@simulated
async def test_a_replay_takes_its_senders_turn_and_stays_stored_until_it_succeeds(team):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [DoNotRetry, OSError, KeyError], retries=1)
    ben.on("slow", lambda message: asyncio.sleep(10))
    await ann.send("ben", "order")
    await ann.send("ben", "slow")
    assert [await ben.replay(ids) for ids in ([], ["unknown"], None, None)] == [0, 0, 1, 1]
    await asyncio.sleep(30)
    assert delays(attempts) == pytest.approx([10, 1], abs=0.2)
    assert await errors_of(ben) == ["KeyError"]

    ben = await team.restart(ben)
    assert await ben.replay() == 1
    await until(lambda: lines(team, ben, "'order' waits"))
    attempts = fail(team, ben, [])
    await until(lambda: not count(ben, "dead_letters"))
    assert len(attempts) == 1
    expect_failures(team, 2)


@simulated
async def test_discarding_a_message_ends_its_replay(team):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [DoNotRetry, RetryLater(20)])
    await ann.send("ben", "order")
    await ben.replay()
    await asyncio.sleep(1)
    assert await ben.discard([letter.id for letter in await ben.retrying()]) == 1
    assert await ben.retrying() == await ben.dead_letters() == []
    await asyncio.sleep(30)
    assert len(attempts) == 2
    expect_failures(team, 1)


@simulated
async def test_a_replay_that_crashes_its_member_ends_after_five_counted_crashes(team):
    ann, ben = await pair(team)
    fail(team, ben, [DoNotRetry])
    await ann.send("ben", "order")
    ben = await team.restart(ben)
    await ben.replay()
    attempts = []
    for _ in range(8):
        await team.kill("ben")
        ben = team.make("ben")
        ben.on("order", lambda message: attempts.append(message.id) or asyncio.sleep(50))
        await ben.start()
        await asyncio.sleep(1)
    assert len(attempts) == 6
    assert await errors_of(ben) == ["the process has ended 5 times under its handler"]
    expect_failures(team, 1)


@simulated
async def test_a_replay_runs_once_although_its_result_cannot_be_saved(team):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [DoNotRetry, RetryLater(1)])
    await ann.send("ben", "order")
    await ben.replay()
    team.disk(ben).is_full = True
    await asyncio.sleep(20)
    assert await errors_of(ben) == ["DoNotRetry"]
    team.disk(ben).is_full = False
    await until(lambda: not count(ben, "dead_letters"))
    assert len(attempts) == 3
    expect_failures(team, 1)


@pytest.mark.sampled
@pytest.mark.parametrize("limit", ["MAX_COUNT", "MAX_BYTES", "disk"])
@pytest.mark.parametrize("options", [{}, {"retries": 0}], ids=["default", "retries"])
@simulated
async def test_without_room_the_sender_keeps_a_failed_message(team, monkeypatch, limit, options):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [KeyError, OSError], **options)
    notes = collect(ben)
    await ann.send("ben", "order")
    if limit == "disk":
        team.disk(ben).is_full = True
    else:
        monkeypatch.setattr(dead_letters, limit, {"MAX_COUNT": 1, "MAX_BYTES": 10}[limit])
    await ann.send("ben", "order")
    await ann.send("ben", "note", 1)
    await asyncio.sleep(70)
    assert (notes, count(ann), await errors_of(ben)) == ([1], 1, ["KeyError"])
    assert sum("cannot be stored as a dead letter" in line for line in team.logged(ben, logging.ERROR)) == 1

    team.disk(ben).is_full = False
    await ben.discard([letter.id for letter in await ben.dead_letters()])
    await until(lambda: not count(ann), within=10)
    assert (await errors_of(ben), len(attempts)) == (["OSError"], 2)
    expect_failures(team, 2)


@simulated
async def test_a_damaged_file_does_not_keep_a_member_from_working(team):
    ann, ben = await pair(team)
    (team.folder(ben) / "mail/dead_letters.db").write_bytes(b"damaged" * 100)
    ben = await team.restart(ben)
    notes = collect(ben)
    await ann.send("ben", "note")
    await until(lambda: notes)
    assert lines(team, ben, "dead_letters.db")
    assert count(ben, "dead_letters_damaged")
    with pytest.raises(OSError, match=r"dead_letters\.db"):
        await ben.dead_letters()


@simulated
async def test_the_file_can_be_moved_away_and_restored_while_the_member_runs(team):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [KeyError, OSError])
    await ann.send("ben", "order")
    path = team.folder(ben) / "mail/dead_letters.db"
    backup = path.rename(path.with_name("backup.db"))
    await ann.send("ben", "order")
    assert await errors_of(ben) == ["OSError"]

    path.unlink()
    await until(lambda: not count(ben, "dead_letters"))
    backup.replace(path)
    assert await ben.replay() == 1
    await until(lambda: len(attempts) == 3)
    expect_failures(team, 2)


@simulated
async def test_an_ephemeral_member_logs_what_it_drops(team):
    ann = await team.start("ann", create=True, folder=None)
    fail(team, ann, [KeyError, RetryLater(600)])
    await ann.send("ann", "order")
    with pytest.raises(ConnectionError):
        await ann.send("ann", "order")
    assert await errors_of(ann) == ["KeyError"]
    await ann.stop()
    assert lines(team, ann, "drops its 2 dead letters as it stops: {'order from ann': 2}")
    expect_failures(team, 1)


# -- repair beside live traffic


async def senders_of_dead_letters(team, receiver, number):
    fail(team, receiver, [DoNotRetry] * number)
    senders = [await team.join(receiver, f"web{each}") for each in range(number)]
    for sender in senders:
        await sender.send(receiver.name, "order")
    expect_failures(team, number)
    return senders


@simulated
async def test_four_replays_run_at_once_and_those_that_wait_block_no_new_message(team):
    ann = await team.start("ann", create=True)
    senders = await senders_of_dead_letters(team, ann, 6)
    attempts = []
    notes = collect(ann)

    @ann.on("order")
    async def order(message):
        attempts.append(message.sender)
        await asyncio.sleep(5)
        raise RetryLater(600)

    await ann.replay()
    await asyncio.sleep(1)
    await senders[-1].send("ann", "note", "without a slot")
    assert (len(attempts), notes) == (4, ["without a slot"])
    await until(lambda: len(attempts) == 6, within=6)
    await senders[0].send("ann", "note", "between attempts")
    assert len(notes) == 2


@simulated
async def test_a_replay_that_waits_for_its_senders_turn_holds_no_slot(team, monkeypatch):
    monkeypatch.setattr(replayer, "_SLOTS", 1)
    ann = await team.start("ann", create=True)
    busy, _ = await senders_of_dead_letters(team, ann, 2)
    ann.on("slow", lambda message: asyncio.sleep(20))
    await busy.send("ann", "slow")
    await ann.replay()
    await until(lambda: count(ann, "dead_letters") == 1, within=1)
    await until(lambda: not count(ann, "dead_letters"))


@simulated
async def test_replays_run_between_the_attempts_of_a_new_message_that_depends_on_them(team):
    ann, ben = await pair(team)
    fail(team, ben, [DoNotRetry] * 2)
    for number in range(2):
        await ann.send("ben", "order", number)
    events = collect(ben)

    @ben.on("order")
    async def order(message):
        await asyncio.sleep(7)
        events.append(message.payload)

    @ben.on("payment")
    def payment(message):
        if events != [0, 1]:
            raise RetryLater(1)
        events.append("payment")

    await asyncio.gather(ann.send("ben", "payment"), ann.send("ben", "note", "note"))
    await ben.replay()
    await until(lambda: events == [0, 1, "payment", "note"])
    expect_failures(team, 2)


@pytest.mark.parametrize(("delay", "expected"), [(5, [0, 0, 1, 2]), (20, [0, 1, 2, 0])])
@simulated
async def test_only_a_lasting_failure_reorders_a_senders_replays(team, delay, expected):
    ann = await team.start("ann", create=True)
    fail(team, ann, [DoNotRetry] * 3)
    for number in range(3):
        await ann.send("ann", "order", number)
    attempts = []

    @ann.on("order", retries=1, retry_delay=timedelta(seconds=delay))
    def order(message):
        attempts.append(message.payload)
        if len(attempts) == 1:
            raise OSError

    await ann.replay()
    await until(lambda: not count(ann, "dead_letters"))
    assert attempts == expected
    expect_failures(team, 3)


@simulated
async def test_a_replay_that_overtakes_another_has_its_crashes_counted(team):
    ann = await team.start("ann", create=True)
    ann.on("*", lambda message: 1 / 0)
    for message_type in ("order", "poison"):
        await ann.send("ann", message_type)
    ann = await team.restart(ann)
    await ann.replay()
    for _ in range(7):
        await team.kill("ann")
        ann = team.make("ann")
        fail(team, ann, [RetryLater(600)])
        ann.on("poison", lambda message: asyncio.sleep(50))
        await ann.start()
        await asyncio.sleep(12)
    assert "ended 5 times" in (await errors_of(ann))[1]
    expect_failures(team, 2)


@simulated
async def test_a_postponed_message_is_listed_counts_as_stuck_and_can_be_discarded(team):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [OSError, RetryLater(600)], retries=1)
    notes = collect(ben)
    await asyncio.gather(ann.send("ben", "order", [1]), ann.send("ben", "note"))
    (letter,) = await ben.retrying()
    assert (letter.sender, letter.type, letter.payload) == ("ann", "order", [1])
    assert letter.error.startswith("RetryLater")
    assert await ben.replay([letter.id]) == 0
    await until(lambda: count(ben, "stuck"), within=70)
    assert 60 <= team.now - attempts[0] < 61

    assert [await ben.discard([letter.id]) for _ in range(2)] == [1, 0]
    assert await ben.retrying() == []
    await until(lambda: notes and not count(ann), within=1)
    assert (len(attempts), count(ben, "stuck"), await errors_of(ben)) == (2, 0, [])


@simulated
async def test_a_discard_lets_the_running_attempt_end_and_leaves_no_dead_letter(team):
    ann, ben = await pair(team)
    events = collect(ben)

    @ben.on("order", retries=1, retry_delay=0)
    async def order(message):
        await asyncio.sleep(2)
        events.append("failure")
        raise OSError

    await asyncio.gather(ann.send("ben", "order"), ann.send("ben", "note", "note"))
    assert await ben.discard([letter.id for letter in await ben.retrying()]) == 1
    await until(lambda: not count(ann))
    assert (events, await errors_of(ben)) == (["failure", "failure", "note"], [])
    expect_failures(team, 1)


@pytest.mark.parametrize("source", ["method", "command", "command with damaged dead letters"])
@simulated
async def test_a_discard_survives_a_loss_of_power(team, source):
    ann, ben = await pair(team)
    fail(team, ben, [RetryLater(600)])
    await ann.send("ben", "order", bytes(100_000))
    await asyncio.sleep(6)

    def query(statement):
        with closing(sqlite3.connect(team.folder(ben) / "mail/retrying.db")) as db, db:
            return db.execute(statement).fetchall()

    ((message_id, payload),) = query("SELECT id, payload FROM retrying")
    assert payload == b""
    if source == "method":
        await ben.discard([message_id])
    else:
        query("UPDATE retrying SET discard = 1")
    await team.kill(ben, loses_power=True)
    if "damaged" in source:
        (team.folder(ben) / "mail/dead_letters.db").write_bytes(b"damaged" * 100)
    ben = await team.restart(ben)
    attempts = fail(team, ben, [])
    await until(lambda: not count(ann))
    assert (attempts, query("SELECT id FROM retrying")) == ([], [])


@pytest.mark.parametrize("cause", ["quota", "disk", "damage"])
@simulated
async def test_refused_messages_are_offered_again_only_when_there_is_room(team, monkeypatch, cause):
    ann, ben = await pair(team)
    attempts = fail(team, ben, [DoNotRetry] * 3)
    await ann.send("ben", "order")
    (first,) = await ben.dead_letters()
    path = team.folder(ben) / "mail/dead_letters.db"
    intact = path.read_bytes()
    team.disk(ben).is_full = cause == "disk"
    if cause == "quota":
        monkeypatch.setattr(dead_letters, "MAX_COUNT", 1)
    elif cause == "damage":
        path.write_bytes(b"damaged" * 100)

    def state():
        return count(ben, "dead_letters_full"), count(ben, "dead_letters_damaged")

    epoch = ben.mail.inbox.epoch
    for _ in range(2):
        await ann.send("ben", "order")
    await asyncio.sleep(80)
    assert (ben.mail.inbox.epoch, count(ann)) == (epoch, 2)
    assert state() == ((0, 1) if cause == "damage" else (1, 0))

    team.disk(ben).is_full = False
    path.write_bytes(intact)
    if cause == "quota":
        for waiting in (1, 0):
            await ben.discard([letter.id for letter in await ben.dead_letters()])
            await asyncio.sleep(5)
            assert count(ann) == waiting
    await until(lambda: not count(ann), within=70)
    letters = await ben.dead_letters()
    assert letters[-1].failed_at - first.failed_at == pytest.approx(attempts[2] - attempts[0], abs=0.1)
    await ben.discard([letter.id for letter in letters])
    assert state() == (0, 0)
    expect_failures(team, 3)


@simulated
async def test_room_that_is_freed_bit_by_bit_does_not_starve_new_messages(team, monkeypatch):
    monkeypatch.setattr(dead_letters, "MAX_COUNT", 40)
    ann, ben = await pair(team)
    fail(team, ben, [DoNotRetry] * 100)
    notes = collect(ben)
    await asyncio.gather(*(ann.send("ben", "order", bytes(20_000)) for _ in range(100)))
    await asyncio.sleep(5)

    async def discard_each():
        for letter in await ben.dead_letters():
            await ben.discard([letter.id])
            await asyncio.sleep(0.5)

    with team.slow("ann", bytes_per_s=500_000):
        discards = asyncio.ensure_future(discard_each())
        await asyncio.sleep(4)
        await ann.send("ben", "note", wait=False)
        await until(lambda: notes, within=5)
        await discards
    await until(lambda: count(ann) == 20)
    expect_failures(team, 100)
