"""The outbox's schedule: what is sent next, and when to claim more. Times are plain numbers."""

from __future__ import annotations

import random
from datetime import UTC, datetime
from typing import NamedTuple

import pytest

from peercore._core import Outcome, Phase, Schedule
from peercore.outbox.store import Claim, ClaimRequest

NOW = 1000.0
UNTIL = 1030.0


class FakeMessage(NamedTuple):
    message_id: str
    recipient_id: str
    expires_at: object = None


def make(concurrency=4, per_recipient=3, in_order=True):
    return Schedule(concurrency, per_recipient, in_order, fast_send_s=0.0)


class Started(NamedTuple):
    send: list
    release: list
    expired: int
    cleared: list
    is_waiting: bool


def begin_claim(schedule):
    plan = schedule.begin_claim()
    return plan and ClaimRequest(30.0, *plan[:-1])  # without the bytes, which have their own tests


def scan(after, recipients, per_recipient):
    return ClaimRequest(30.0, recipients, per_recipient, after, {}, True, [], {})


def messages(**counts):
    """`messages(a=2, b=1)`: a1, a2, b1."""
    return [FakeMessage(f"{name}{n + 1}", name) for name, count in counts.items() for n in range(count)]


def claimed(schedule, found, owner="me", cursor="", next_due=None, until=UNTIL, now=NOW, suspects=()):
    return schedule.claimed(Claim(found, cursor, next_due, (), suspects), owner, until, now)


def claim(schedule, found, **fields):
    assert begin_claim(schedule) is not None
    return claimed(schedule, found, **fields)


def ids(leases):
    return [lease.message.message_id for lease in leases]


def start(schedule, now=NOW):
    started = Started(*schedule.start(now))
    assert started.release == []
    return started.send


# -- order and limits


def test_one_at_a_time_per_recipient_in_the_order_of_the_claim():
    schedule = make()
    assert claim(schedule, messages(a=3, b=2)) == 5
    sent = start(schedule)
    assert ids(sent) == ["a1", "b1"]
    assert start(schedule) == []
    assert schedule.finished(sent[0], Outcome.DONE) == []
    assert ids(start(schedule)) == ["a2"]
    assert (schedule.in_flight, schedule.waiting, schedule.recipients_active) == (2, 2, 2)


def test_without_order_up_to_per_recipient_at_once():
    schedule = make(concurrency=5, per_recipient=3, in_order=False)
    claim(schedule, messages(a=3, b=3))
    assert ids(start(schedule)) == ["a1", "b1", "a2", "b2"], "recipients take turns"
    assert start(schedule) == [], "the last slot is for a recipient without a send"
    schedule.changed("c")
    claim(schedule, messages(c=2))
    assert ids(start(schedule)) == ["c1"]


def test_never_more_in_flight_than_concurrency():
    schedule = make(concurrency=2, per_recipient=5, in_order=False)
    claim(schedule, messages(a=5))
    sent = start(schedule)
    assert len(sent) == 2
    schedule.finished(sent[0], Outcome.DONE)
    assert len(start(schedule)) == 1
    assert schedule.in_flight == 2


def test_a_retry_holds_its_recipient_back_and_no_other():
    schedule = make()
    claim(schedule, messages(a=3, b=2))
    a1, b1 = start(schedule)
    behind = schedule.finished(a1, Outcome.RETRY)
    assert ids(behind) == ["a2", "a3"]
    assert [lease.phase for lease in behind] == [Phase.RELEASING] * 2
    schedule.finished(b1, Outcome.DONE)
    assert ids(start(schedule)) == ["b2"]
    assert schedule.recipients_active == 2, "until its leases are released"
    schedule.released(behind)
    assert schedule.recipients_active == 1
    assert schedule.wants_claim(), "what is due when is in the store"


def test_without_order_a_retry_holds_nothing_back():
    schedule = make(in_order=False)
    claim(schedule, messages(a=3))
    a1, _, a3 = start(schedule)
    assert schedule.finished(a1, Outcome.RETRY) == []
    assert schedule.finished(a3, Outcome.DONE) == []


def test_a_dead_message_lets_the_next_one_go():
    schedule = make()
    claim(schedule, messages(a=2))
    (a1,) = start(schedule)
    assert schedule.finished(a1, Outcome.DONE) == []
    assert ids(start(schedule)) == ["a2"]


def test_a_message_released_takes_those_behind_it_along():
    schedule = make()
    claim(schedule, messages(a=2))
    (a1,) = start(schedule)
    back = schedule.finished(a1, Outcome.UNSENT)
    assert ids(back) == ["a1", "a2"]
    assert not schedule.is_idle()
    schedule.released(back)
    assert (schedule.in_flight, schedule.waiting, schedule.recipients_active) == (0, 0, 0)


def test_draining_leaves_what_is_in_flight():
    schedule = make()
    claim(schedule, messages(a=3, b=2))
    start(schedule)
    assert ids(schedule.drain()) == ["a2", "a3", "b2"]
    assert schedule.drain() == []
    assert start(schedule) == []


# -- claiming


def test_a_claim_takes_no_more_recipients_than_there_are_free_slots():
    schedule = make(concurrency=3)
    assert begin_claim(schedule) == scan("", 3, 3)
    claimed(schedule, messages(a=1, b=1), cursor="b")
    assert begin_claim(schedule) == scan("b", 1, 3)
    claimed(schedule, messages(c=1), cursor="c")
    start(schedule)
    assert not schedule.wants_claim()
    assert schedule.sleep_s(NOW) is None, "nothing can be done before a slot is free"


def test_after_a_scan_at_everything_it_sleeps():
    schedule = make()
    claim(schedule, [], cursor="m")
    assert schedule.wants_claim()
    claim(schedule, [])
    assert not schedule.wants_claim()
    assert schedule.is_idle()
    assert schedule.sleep_s(NOW) is None


def test_a_scan_in_the_middle_goes_to_the_end_and_once_through():
    schedule = make()
    claim(schedule, [], cursor="m")
    schedule.rescan()
    claim(schedule, [])
    assert begin_claim(schedule) == scan("", 4, 3)
    claimed(schedule, [])
    assert not schedule.wants_claim()


def test_what_is_stored_during_a_claim_is_looked_for_afterwards():
    schedule = make()
    assert begin_claim(schedule) is not None
    schedule.changed("new")
    claimed(schedule, [])
    assert schedule.wants_claim()


def test_a_claim_that_failed_stays_wanted():
    schedule = make()
    first = begin_claim(schedule)
    assert not schedule.wants_claim(), "one at a time"
    schedule.claim_failed()
    assert begin_claim(schedule) == first


def test_a_full_batch_is_followed_by_a_scan_and_a_short_one_is_not():
    schedule = make(per_recipient=2)
    claim(schedule, messages(a=2, b=1))
    a1, b1 = start(schedule)
    schedule.finished(b1, Outcome.DONE)
    assert not schedule.wants_claim()
    schedule.finished(a1, Outcome.DONE)
    (a2,) = start(schedule)
    schedule.finished(a2, Outcome.DONE)
    assert schedule.wants_claim()


def test_what_is_stored_for_a_recipient_in_turn_is_looked_for_when_its_turn_ends():
    schedule = make()
    claim(schedule, messages(a=1))
    (a1,) = start(schedule)
    schedule.changed("a")
    assert not schedule.wants_claim(), "the store would not give it out now"
    schedule.finished(a1, Outcome.DONE)
    assert schedule.wants_claim()


def test_without_order_it_is_looked_for_at_once():
    schedule = make(in_order=False)
    claim(schedule, messages(a=1))
    start(schedule)
    schedule.changed("a")
    assert schedule.wants_claim()


def test_without_order_what_is_held_stays_bounded():
    schedule = make(concurrency=2, per_recipient=2, in_order=False)
    held = 0
    for _ in range(10):
        schedule.rescan()
        if schedule.wants_claim():
            held += claim(schedule, messages(a=2))
        start(schedule)
    assert held <= 2 * 2 * 2


def test_a_busy_recipient_starves_no_other():
    """One slot, a recipient that always has a full batch, and others after it in the store."""
    schedule = make(concurrency=1, per_recipient=2)
    names = ["busy", "c", "d"]
    served = []
    for _ in range(12):
        request = begin_claim(schedule)
        if request is None:
            schedule.rescan()
            continue
        name = next((name for name in request.named or names if name > request.after), None)
        found = [] if name is None else messages(**{name: 2 if name == "busy" else 1})
        claimed(schedule, found, cursor=name or "")
        while sent := start(schedule):
            served.extend(lease.message.recipient_id for lease in sent)
            for lease in sent:
                schedule.finished(lease, Outcome.DONE)
    busy = ["busy"] * 2
    assert served[:10] == [*busy, *busy, "c", *busy, "d", *busy], "it has every other turn at most"


# -- time


def test_it_sleeps_until_the_next_message_is_due():
    schedule = make()
    claim(schedule, [], next_due=NOW + 0.25)
    assert schedule.sleep_s(NOW) == 0.25
    assert schedule.sleep_s(NOW + 0.25) == 0.0
    claim(schedule, [])
    assert schedule.sleep_s(NOW + 0.25) is None, "once: what was due may be another worker's"


def test_what_is_due_is_looked_for_however_many_changes_there_are():
    schedule = make()
    claim(schedule, [], next_due=NOW + 5)
    asked = []
    for _ in range(3):
        schedule.changed("a")
        assert schedule.sleep_s(NOW + 5) == 0.0
        asked.append(begin_claim(schedule).named)
        claimed(schedule, [], until=UNTIL, now=NOW + 5)
    assert asked == [{"a": False}, {}, {"a": False}]


def test_a_due_time_that_passes_while_there_is_no_room_is_no_reason_to_stay_awake():
    schedule = make(concurrency=1)
    claim(schedule, messages(a=1), next_due=NOW + 5)
    assert schedule.sleep_s(NOW + 5) is None
    schedule.finished(*start(schedule), Outcome.DONE)
    assert schedule.wants_claim()


def test_a_due_time_is_known_until_the_next_scan_from_the_start():
    schedule = make()
    claim(schedule, [], cursor="m", next_due=NOW + 5)
    claim(schedule, [], next_due=NOW + 9)
    assert schedule.sleep_s(NOW) == 5.0
    schedule.rescan()
    claim(schedule, [], next_due=NOW + 9)
    assert schedule.sleep_s(NOW) == 9.0


def test_a_message_whose_lease_ran_out_before_its_turn_is_not_sent():
    schedule = make()
    claim(schedule, messages(a=2, b=1))
    started = Started(*schedule.start(UNTIL))
    assert started.send == []
    assert ids(started.release) == ["a1", "a2", "b1"]
    assert started.expired == 0


@pytest.mark.parametrize(
    "expires",
    [
        datetime.fromtimestamp(NOW + 5, UTC),
        datetime.fromtimestamp(NOW + 5, UTC).isoformat(" "),
        datetime.fromtimestamp(NOW + 5, UTC).isoformat(" ").replace("+00:00", ""),
    ],
    ids=["datetime", "text", "text without offset"],
)
def test_a_message_that_expired_before_its_turn_is_not_sent(expires):
    schedule = make()
    claim(schedule, [FakeMessage("a1", "a", expires_at=expires), FakeMessage("a2", "a")])
    started = Started(*schedule.start(NOW + 5))
    assert (ids(started.send), ids(started.release), started.expired) == (["a2"], ["a1"], 1)


@pytest.mark.parametrize("expires", [None, "", "not a time", 5, datetime.fromtimestamp(NOW - 5, UTC)])
def test_no_expiry_or_one_that_the_queue_overlooked_on_purpose(expires):
    schedule = make()
    claim(schedule, [FakeMessage("a1", "a", expires_at=expires)])
    assert ids(start(schedule, NOW + 20)) == ["a1"]


# -- claims by name


def claim_for(schedule, found=()):
    """The recipients that the next claim names and whether each has come online; it brings `found`."""
    request = begin_claim(schedule)
    claimed(schedule, found)
    return request.named


def test_only_recipients_that_something_was_stored_for_are_looked_at():
    schedule = make(concurrency=3)
    claim(schedule, [])
    for name in "aabcd":
        schedule.changed(name)
    assert claim_for(schedule) == {"a": False, "b": False, "c": False}, "no more than there are free slots"
    assert claim_for(schedule) == {"d": False}
    assert not schedule.wants_claim()


def test_the_names_of_a_claim_that_failed_are_kept():
    schedule = make()
    claim(schedule, [])
    schedule.changed("a")
    schedule.came_online("b")
    begin_claim(schedule)
    schedule.came_online("a")
    schedule.claim_failed()
    assert claim_for(schedule) == {"a": True, "b": True}


def test_what_is_stored_while_its_recipient_is_claimed_for_is_not_forgotten():
    schedule = make()
    assert begin_claim(schedule) is not None
    schedule.changed("a")
    claimed(schedule, messages(a=1))
    assert not schedule.wants_claim(), "the store would skip it now"
    schedule.finished(*start(schedule), Outcome.DONE)
    assert claim_for(schedule) == {"a": False}


def test_constant_changes_do_not_starve_the_others():
    schedule = make(concurrency=1)
    asked = []
    for number in range(6):
        schedule.came_online(f"peer{number}")
        schedule.changed(f"other{number}")
        asked.append(begin_claim(schedule).named)
        claimed(schedule, [], cursor="m")
    assert asked == [{"peer0": True}, {}, {"other0": False}, {}, {"peer1": True}, {}]


def test_a_poll_does_not_prolong_a_scan():
    schedule = make()
    claim(schedule, [], cursor="m")
    schedule.poll()
    claim(schedule, [])
    assert not schedule.wants_claim()
    schedule.poll()
    assert schedule.wants_claim()


def test_a_peer_that_came_online_is_due_until_a_batch_is_short():
    schedule = make(per_recipient=2)
    claim(schedule, [])
    schedule.came_online("a")
    assert claim_for(schedule, messages(a=2)) == {"a": True}
    for _ in range(2):
        schedule.finished(*start(schedule), Outcome.DONE)
    assert claim_for(schedule, messages(a=1)) == {"a": True}, "a full batch: there may be more in back-off"
    schedule.finished(*start(schedule), Outcome.DONE)
    assert not schedule.wants_claim()


def test_a_peer_that_fails_after_coming_online_is_left_to_its_back_off():
    schedule = make(per_recipient=1)
    schedule.came_online("a")
    assert claim_for(schedule, messages(a=1)) == {"a": True}
    (a1,) = start(schedule)
    schedule.finished(a1, Outcome.RETRY)
    claim(schedule, [])
    assert claim_for(schedule) == {"a": False}


def test_a_peer_that_comes_online_during_a_send_that_fails_is_tried_again():
    schedule = make()
    claim(schedule, messages(a=1))
    (a1,) = start(schedule)
    schedule.came_online("a")
    assert not schedule.wants_claim(), "its turn is not over"
    schedule.finished(a1, Outcome.RETRY)
    assert claim_for(schedule) == {"a": True}


def test_a_peer_that_comes_online_once_more_during_its_claim_is_claimed_for_again():
    schedule = make()
    claim(schedule, [])
    schedule.came_online("a")
    assert begin_claim(schedule).named == {"a": True}
    schedule.came_online("a")
    claimed(schedule, [])
    assert claim_for(schedule) == {"a": True}


def test_claimed_needs_a_claim():
    with pytest.raises(RuntimeError, match="no claim was begun"):
        claimed(make(), [])


# -- everything at once


@pytest.mark.parametrize("in_order", [True, False])
@pytest.mark.parametrize("seed", range(5))
def test_random_events_keep_the_invariants(seed, in_order):
    chance = random.Random(seed)
    concurrency, per_recipient = chance.randint(1, 4), chance.randint(1, 4)
    schedule = make(concurrency, per_recipient, in_order)
    flying, releasing, number, now = [], [], 0, NOW
    for _ in range(400):
        now += chance.random()
        action = chance.randrange(7)
        if action == 0 and (request := begin_claim(schedule)) is not None:
            names = list(request.named) or chance.sample("abcdef", k=request.recipients % 6)
            busy = {lease.message.recipient_id for lease in schedule.leases()} if in_order else set()
            found = []
            for name in (name for name in names if name not in busy):
                for _ in range(chance.randint(1, per_recipient)):
                    number += 1
                    found.append(FakeMessage(f"{name}{number}", name))
            claimed(schedule, found, cursor=chance.choice(["", "c"]), until=now + 20, now=now)
        elif action == 1 and flying:
            lease = flying.pop(chance.randrange(len(flying)))
            releasing.extend(schedule.finished(lease, chance.choice(list(Outcome))))
        elif action == 2 and releasing:
            schedule.released([releasing.pop()])
        elif action == 3:
            schedule.changed(chance.choice("abcdef"))
        elif action == 4:
            schedule.came_online(chance.choice("abcdef"))
        elif action == 5:
            leases = schedule.active()
            kept = {lease.message.message_id for lease in leases if chance.random() < 0.9}
            _, back, _ = schedule.renewed("me", leases, kept, now + 20)
            releasing.extend(back)
        started = Started(*schedule.start(now))
        flying.extend(started.send)
        releasing.extend(started.release)
        check_invariants(schedule, flying, releasing, in_order, per_recipient)
    for lease in flying:
        releasing.extend(schedule.finished(lease, Outcome.DONE))
    schedule.released([*releasing, *schedule.drain()])
    assert (schedule.leases(), schedule.in_flight, schedule.recipients_active) == ([], 0, 0)


def check_invariants(schedule, flying, releasing, in_order, max_per_recipient):
    assert schedule.in_flight == len(flying) <= schedule.concurrency
    per_recipient = [lease.message.recipient_id for lease in flying]
    most = 1 if in_order else max_per_recipient
    assert all(per_recipient.count(name) <= most for name in set(per_recipient))
    held = schedule.leases()
    assert set(flying) | set(releasing) <= set(held)
    assert len(held) == len(set(held))
    for name in {entry.message.recipient_id for entry in flying} if in_order else ():
        line = [int(entry.message.message_id[1:]) for entry in held if entry.message.recipient_id == name]
        first = next(entry for entry in flying if entry.message.recipient_id == name)
        waiting = [
            int(entry.message.message_id[1:])
            for entry in held
            if entry.message.recipient_id == name and entry.phase is Phase.WAITING
        ]
        assert line == sorted(line)
        assert all(int(first.message.message_id[1:]) < later for later in waiting)


def test_a_suspect_is_sent_alone_but_a_send_that_hangs_blocks_nothing():
    schedule = make()
    begin_claim(schedule)
    found = messages(a=1, b=1, c=1)
    claimed(schedule, found, suspects=[("b1", False)])
    (first,) = start(schedule)
    assert start(schedule) == []
    schedule.finished(first, Outcome.DONE)
    assert ids(start(schedule)) == ["b1"]
    assert start(schedule, NOW + 9) == []
    assert ids(start(schedule, NOW + 10)) == ["c1"]


def recover(schedule, count, now=NOW, repeat_suspects=()):
    """Deliver one suspect each to `count` recipients, and return the sends that were in flight together."""
    found = [FakeMessage(str(number), str(number)) for number in range(count)]
    suspects = [(each.message_id, False) for each in found]
    schedule.rescan()
    begin_claim(schedule)
    schedule.claimed(Claim(found, "", None, (), suspects, repeat_suspects), "me", now + 30, now)
    groups = []
    while sent := start(schedule, now):
        groups.append(sent)
        for lease in sent:
            schedule.finished(lease, Outcome.DONE)
    return groups


@pytest.mark.parametrize(("concurrency", "isolated"), [(4, 16), (20, 20)])
def test_each_crash_isolates_a_limited_number_of_first_time_suspects(concurrency, isolated):
    schedule = make(concurrency, per_recipient=16)
    for now in (NOW, NOW + 100):
        groups = recover(schedule, isolated + concurrency, now)
        assert [[lease.alone for lease in sent] for sent in groups] == [[True]] * isolated + [[False] * concurrency]
        assert all(lease.suspect for lease in groups[-1])


def test_a_repeat_suspect_is_isolated_beyond_that_limit():
    groups = recover(make(per_recipient=16), 21, repeat_suspects=["18"])
    assert [ids(sent) for sent in groups[16:]] == [["16", "17"], ["18"], ["19", "20"]]
    assert groups[17][0].alone


# -- leases


def test_renewed_leases_last_longer():
    schedule = make()
    claim(schedule, messages(a=2))
    leases = schedule.active()
    assert schedule.renewed("me", leases, {"a1", "a2"}, UNTIL + 30) == ([], [], 0)
    assert ids(start(schedule, UNTIL + 29)) == ["a1"]


def test_a_lease_lost_while_waiting_and_those_behind_it_in_order():
    schedule = make()
    claim(schedule, messages(a=4))
    (a1,) = start(schedule)
    cancel, release, lost = schedule.renewed("me", schedule.active(), {"a1", "a2", "a4"}, UNTIL)
    assert (cancel, ids(release), lost) == ([], ["a4"], 1)
    schedule.finished(a1, Outcome.DONE)
    assert ids(start(schedule)) == ["a2"]


def test_a_lease_lost_without_order_concerns_that_message_alone():
    schedule = make(concurrency=1, in_order=False)
    claim(schedule, messages(a=3))
    start(schedule)
    assert schedule.renewed("me", schedule.active(), {"a1", "a3"}, UNTIL) == ([], [], 1)
    assert schedule.waiting == 1


def test_a_lease_lost_in_flight_is_to_be_cancelled_once():
    schedule = make()
    claim(schedule, messages(a=2))
    (a1,) = start(schedule)
    cancel, _, lost = schedule.renewed("me", schedule.active(), {"a2"}, UNTIL)
    assert (cancel, lost) == ([a1], 1)
    assert ids(schedule.active()) == ["a2"]
    assert ids(schedule.finished(a1, Outcome.LOST)) == ["a2"]


def test_a_renewal_that_comes_after_the_end_changes_nothing():
    schedule = make()
    claim(schedule, messages(a=1))
    leases = schedule.active()
    (a1,) = start(schedule)
    schedule.sent(a1, 0.0, True)
    assert schedule.renewed("me", leases, set(), UNTIL) == ([], [], 0)
    schedule.finished(a1, Outcome.DONE)
    assert schedule.renewed("me", leases, set(), UNTIL) == ([], [], 0)
    assert schedule.active() == []


def test_a_renewal_for_an_earlier_lease_of_the_same_message_changes_nothing():
    schedule = make()
    claim(schedule, messages(a=2))
    leases = schedule.active()
    (a1,) = start(schedule)
    schedule.rescan()
    begin_claim(schedule)
    again = claimed(schedule, messages(a=2), owner="me/2", until=UNTIL + 60, now=UNTIL)
    assert again == 0, "they are held already, and go on under the new lease"
    assert schedule.renewed("me", leases, set(), UNTIL) == ([], [], 0)
    assert {lease.owner for lease in schedule.active()} == {"me/2"}
    schedule.finished(a1, Outcome.DONE)
    assert ids(start(schedule, UNTIL + 59)) == ["a2"], "each is sent once"
    assert Started(*schedule.start(UNTIL + 59)).send == []


@pytest.mark.parametrize("order", ["claimed, done", "done, claimed"])
def test_a_message_that_is_done_is_not_sent_again_for_having_been_claimed_twice(order):
    """Its lease ran out, its worker was told so, claimed it once more, and then the first send turned out well."""
    schedule = make()
    claim(schedule, messages(a=1))
    (first,) = start(schedule)
    schedule.renewed("me", [first], set(), UNTIL)
    schedule.rescan()
    begin_claim(schedule)
    if order == "done, claimed":
        assert schedule.finished(first, Outcome.DONE) == []
    claimed(schedule, messages(a=1), owner="me/2", until=UNTIL + 60, now=UNTIL)
    if order == "claimed, done":
        assert schedule.finished(first, Outcome.DONE) == []
    assert start(schedule) == []
    assert (schedule.leases(), schedule.recipients_active) == ([], 0)


def test_a_message_that_is_claimed_again_while_it_is_released_is_another_one():
    schedule = make()
    claim(schedule, messages(a=1))
    (first,) = start(schedule)
    (back,) = schedule.finished(first, Outcome.UNSENT)
    schedule.rescan()
    begin_claim(schedule)
    assert claimed(schedule, messages(a=1), owner="me/2") == 1
    (second,) = start(schedule)
    assert (second.owner, back.owner) == ("me/2", "me")
    schedule.released([back])
    assert schedule.active() == [second]
