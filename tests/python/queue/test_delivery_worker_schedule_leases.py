"""DeliverySchedule: leases that are kept, lost, run out, and given for the same message twice."""

from __future__ import annotations

import pytest
from delivery_schedules import NOW, UNTIL, claim, ids, make, messages, start

from peercore.queue.delivery_schedule import Outcome, Phase, by_owner


def test_renewed_leases_last_longer():
    schedule = make()
    claim(schedule, messages(a=2))
    helds = schedule.leased()
    assert schedule.renewed("me", helds, {"a1", "a2"}, UNTIL + 30) == ([], [], 0)
    assert ids(start(schedule, UNTIL + 29)) == ["a1"]


def test_a_lease_lost_while_waiting_and_those_behind_it_in_order():
    schedule = make()
    claim(schedule, messages(a=4))
    (a1,) = start(schedule)
    cancel, give_back, lost = schedule.renewed("me", schedule.leased(), {"a1", "a2", "a4"}, UNTIL)
    assert (cancel, ids(give_back), lost) == ([], ["a4"], 1)
    schedule.finished(a1, Outcome.DONE)
    assert ids(start(schedule)) == ["a2"]


def test_a_lease_lost_without_order_concerns_that_message_alone():
    schedule = make(concurrency=1, in_order=False)
    claim(schedule, messages(a=3))
    start(schedule)
    assert schedule.renewed("me", schedule.leased(), {"a1", "a3"}, UNTIL) == ([], [], 1)
    assert schedule.waiting == 1


def test_a_lease_lost_in_flight_is_to_be_cancelled_once():
    schedule = make()
    claim(schedule, messages(a=2))
    (a1,) = start(schedule)
    cancel, _, lost = schedule.renewed("me", schedule.leased(), {"a2"}, UNTIL)
    assert (cancel, lost) == ([a1], 1)
    assert ids(schedule.leased()) == ["a2"]
    assert ids(schedule.finished(a1, Outcome.LOST)) == ["a2"]


def test_an_answer_that_comes_after_the_end_changes_nothing():
    schedule = make()
    claim(schedule, messages(a=1))
    helds = schedule.leased()
    (a1,) = start(schedule)
    a1.phase = Phase.SETTLING
    assert schedule.renewed("me", helds, set(), UNTIL) == ([], [], 0)
    schedule.finished(a1, Outcome.DONE)
    assert schedule.renewed("me", helds, set(), UNTIL) == ([], [], 0)
    assert schedule.leased() == []


def test_an_answer_for_an_earlier_lease_of_the_same_message_changes_nothing():
    schedule = make()
    claim(schedule, messages(a=2))
    helds = schedule.leased()
    (a1,) = start(schedule)
    schedule.look()
    schedule.begin_claim()
    again = schedule.claimed(messages(a=2), owner="me/2", cursor="", next_due=None, until=UNTIL + 60, now=UNTIL)
    assert again == 0, "they are held already, and go on under the new lease"
    assert schedule.renewed("me", helds, set(), UNTIL) == ([], [], 0)
    assert {held.owner for held in schedule.leased()} == {"me/2"}
    schedule.finished(a1, Outcome.DONE)
    assert ids(start(schedule, UNTIL + 59)) == ["a2"], "each is sent once"
    assert schedule.start(UNTIL + 59).send == []


@pytest.mark.parametrize("order", ["claimed, done", "done, claimed"])
def test_a_message_that_is_done_is_not_sent_again_for_having_been_claimed_twice(order):
    """Its lease ran out, its worker was told so, claimed it once more, and then the first send turned out well."""
    schedule = make()
    claim(schedule, messages(a=1))
    (first,) = start(schedule)
    schedule.renewed("me", [first], set(), UNTIL)
    schedule.look()
    schedule.begin_claim()
    if order == "done, claimed":
        assert schedule.finished(first, Outcome.DONE) == []
    schedule.claimed(messages(a=1), owner="me/2", cursor="", next_due=None, until=UNTIL + 60, now=UNTIL)
    if order == "claimed, done":
        assert schedule.finished(first, Outcome.DONE) == []
    assert start(schedule) == []
    assert (schedule.held(), schedule.recipients_active) == ([], 0)


def test_a_message_that_is_claimed_again_while_it_is_given_back_is_another_one():
    schedule = make()
    claim(schedule, messages(a=1))
    (first,) = start(schedule)
    (back,) = schedule.finished(first, Outcome.GIVEN_BACK)
    schedule.look()
    schedule.begin_claim()
    assert schedule.claimed(messages(a=1), owner="me/2", cursor="", next_due=None, until=UNTIL, now=NOW) == 1
    (second,) = start(schedule)
    assert (second.owner, back.owner) == ("me/2", "me")
    assert set(by_owner([second, back])) == {"me", "me/2"}
    schedule.returned([back])
    assert schedule.leased() == [second]
