"""A message whose handler fails is retried, and finally kept as a dead letter."""

import asyncio
import itertools
import logging
import math

import pytest

from peercore.errors import DoNotRetry, RequestFailed, RetryLater
from peercore.mesh.mail import dead_letters, retries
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
                raise RequestFailed("the handler was cancelled")  # as a 0.9.0 receiver responds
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
    attempts = fail(team, ben, [DoNotRetry, RetryLater(600)])
    notes = collect(ben)
    await ann.send("ben", "order")
    await ben.replay()
    await ann.send("ben", "note")
    assert not notes
    assert await ben.discard([letter.id for letter in await ben.dead_letters()]) == 1
    await until(lambda: notes, within=2)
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


@pytest.mark.parametrize("limit", ["MAX_COUNT", "MAX_BYTES", "disk"])
@pytest.mark.parametrize(("options", "kept"), [({}, []), ({"retries": 0}, ["OSError"])])
@simulated
async def test_without_room_the_sender_keeps_a_message_that_has_retries(team, monkeypatch, limit, options, kept):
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
    assert (notes, count(ann), await errors_of(ben)) == ([1], len(kept), ["KeyError"])
    assert sum("cannot be stored as a dead letter" in line for line in team.logged(ben, logging.ERROR)) == 1

    team.disk(ben).is_full = False
    await ben.discard([letter.id for letter in await ben.dead_letters()])
    await until(lambda: not count(ann), within=10)
    assert (await errors_of(ben), len(attempts)) == (kept, 2)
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
