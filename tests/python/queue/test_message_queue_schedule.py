"""RetrySchedule: who may be sent when, without a loop or a clock; and against a plain model under random operations."""

from datetime import datetime, timezone

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from peercore.queue.retry_messages import QueuedMessage
from peercore.queue.retry_schedule import RetrySchedule

ME = object()
DATE = datetime(2026, 1, 1, tzinfo=timezone.utc)


def put(schedule, target_id, number, due=None):
    return schedule.put(QueuedMessage(target_id, "m", {"n": number}), due)


def names(entries):
    return [entry.message.payload["n"] for entry in entries]


def send_next(schedule, now, owner=ME):
    """Claim the lane whose turn it is and take its head."""
    lane = schedule.claim(now, owner)
    return None if lane is None else schedule.take(lane, owner, now)


def test_targets_take_turns_and_keep_their_order():
    schedule, sent = RetrySchedule(True), []
    for number in range(6):
        put(schedule, "ab"[number >= 4], number)
    while (entry := send_next(schedule, 0.0)) is not None:
        sent.append(entry)
        schedule.remove(entry)
        schedule.release(entry.lane, ME)
    assert names(sent) == [0, 4, 1, 5, 2, 3]
    assert (schedule.lanes, len(schedule.waiting), schedule.in_flight) == (0, 0, 0)


def test_a_claimed_lane_is_given_to_nobody_else():
    schedule = RetrySchedule(True)
    first = put(schedule, "a", 0)
    put(schedule, "a", 1)
    assert send_next(schedule, 0.0) is first
    assert schedule.claim(0.0, object()) is None
    assert schedule.claim_lane(first.lane, object()) is False
    assert schedule.take(first.lane, object(), 0.0) is None
    schedule.release(first.lane, object())
    assert schedule.claim(0.0, object()) is None


@pytest.mark.parametrize("in_order", [True, False])
def test_a_failed_message_waits_for_its_time(in_order):
    schedule = RetrySchedule(in_order)
    entry = put(schedule, "a", 0)
    put(schedule, "a", 1)
    assert send_next(schedule, 0.0) is entry
    schedule.retry_at(entry, 5.0, DATE)
    schedule.release(entry.lane, ME)
    assert names(schedule) == ([0, 1] if in_order else [1, 0])
    second = send_next(schedule, 4.9)
    assert (second is None) is in_order
    if second is not None:
        schedule.remove(second)
    assert schedule.next_timer() == 5.0
    assert schedule.ready(4.9) == 0
    assert send_next(schedule, 5.0) is entry


def test_a_message_that_arrives_in_an_emptied_claimed_lane_is_sent():
    schedule = RetrySchedule(True)
    first = put(schedule, "a", 0)
    assert send_next(schedule, 0.0) is first
    schedule.remove(first)
    assert schedule.take(first.lane, ME, 0.0) is None
    second = put(schedule, "a", 1)
    assert second.lane is first.lane
    schedule.release(first.lane, ME)
    assert send_next(schedule, 0.0) is second


def test_removing_a_waiting_head_lets_the_next_one_go():
    schedule = RetrySchedule(True)
    first = put(schedule, "a", 0, due=9.0)
    second = put(schedule, "a", 1)
    assert schedule.claim(0.0, ME) is None
    schedule.remove(first)
    schedule.remove(first)
    assert schedule.next_timer() is None
    assert send_next(schedule, 0.0) is second


def test_messages_leave_their_target_from_any_place():
    schedule = RetrySchedule(True)
    entries = [put(schedule, "a", number) for number in range(5)]
    for number in (2, 4, 0):
        schedule.remove(entries[number])
    put(schedule, "a", 5)
    sent = []
    while (entry := send_next(schedule, 0.0)) is not None:
        sent.append(entry)
        schedule.remove(entry)
        schedule.release(entry.lane, ME)
    assert names(sent) == [1, 3, 5]
    assert schedule.lanes == 0


def test_reclaimed_messages_wait_again_and_late_answers_change_nothing():
    schedule = RetrySchedule(True)
    entry = put(schedule, "a", 0)
    assert send_next(schedule, 0.0) is entry
    schedule.reclaim(ME)
    assert (schedule.in_flight, names(schedule)) == (0, [0])
    other = object()
    assert send_next(schedule, 0.0, other) is entry
    schedule.release(entry.lane, ME)
    assert schedule.claim(0.0, ME) is None


def test_the_oldest_is_found_after_others_have_come_back():
    schedule = RetrySchedule(True)
    entries = [put(schedule, f"t{number}", number) for number in range(4)]
    taken = [send_next(schedule, 0.0) for _ in range(2)]
    assert schedule.oldest() is entries[2]
    schedule.put_back(taken[1])
    assert schedule.oldest() is entries[1]
    for entry in entries:
        schedule.remove(entry)
    assert schedule.oldest() is None


class AgainstAModel(RuleBasedStateMachine):
    """The model: a list of [number, target, due, in flight] in order, searched from its beginning."""

    in_order = True

    def __init__(self):
        super().__init__()
        self.schedule = RetrySchedule(self.in_order)
        self.model = []
        self.flying = []
        self.now = 0.0
        self.count = 0

    def blocked(self, row):
        """Held back by an earlier message of its target, or by one that is being sent."""
        if not self.in_order:
            return False
        before = self.model[: self.model.index(row)]
        return any(other[1] == row[1] for other in before) or any(e.message.target_id == row[1] for e in self.flying)

    def sendable(self):
        return [row for row in self.model if not row[3] and row[2] <= self.now and not self.blocked(row)]

    def row_of(self, entry):
        return next(row for row in self.model if row[0] == entry.message.payload["n"])

    @rule(to=st.sampled_from("abc"), wait=st.sampled_from([None, 0.5, 2.0]))
    def arrives(self, to, wait):
        due = None if wait is None else self.now + wait
        put(self.schedule, to, self.count, due)
        self.model.append([self.count, to, self.now if due is None else due, False])
        self.count += 1

    @rule()
    def send_one(self):
        possible = [row[0] for row in self.sendable()]
        entry = send_next(self.schedule, self.now)
        assert (entry is None) == (not possible)
        if entry is not None:
            assert entry.message.payload["n"] in possible
            self.row_of(entry)[3] = True
            self.flying.append(entry)

    @rule(data=st.data(), outcome=st.sampled_from(["delivered", "failed", "put back", "forgotten"]))
    def settles(self, data, outcome):
        if not self.flying:
            return
        entry = data.draw(st.sampled_from(self.flying))
        self.flying.remove(entry)
        row = self.row_of(entry)
        row[3] = False
        if outcome == "delivered":
            self.schedule.remove(entry)
            self.model.remove(row)
        elif outcome == "failed":
            self.schedule.retry_at(entry, self.now + 1.0, DATE)
            row[2] = self.now + 1.0
            if not self.in_order:
                self.model.remove(row)
                self.model.append(row)
        elif outcome == "put back":
            self.schedule.put_back(entry)
        self.schedule.release(entry.lane, ME)

    @rule()
    def drop_oldest(self):
        waiting = [row for row in self.model if not row[3]]
        entry = self.schedule.oldest()
        assert (entry is None) == (not waiting)
        if entry is not None:
            assert entry.message.payload["n"] == waiting[0][0]
            self.schedule.remove(entry)
            self.model.remove(waiting[0])

    @rule(seconds=st.sampled_from([0.3, 1.0, 5.0]))
    def time_passes(self, seconds):
        self.now += seconds

    @rule()
    def due_times_are_set_anew(self):
        self.schedule.refresh(lambda entry: entry.due)

    @invariant()
    def same_messages(self):
        assert names(self.schedule) == [row[0] for row in self.model if not row[3]]
        assert len(self.schedule.waiting) == len(names(self.schedule))
        assert self.schedule.in_flight == len(self.flying)
        assert bool(self.schedule.ready(self.now)) == bool(self.sendable())

    @invariant()
    def the_timer_is_the_first_one_that_could_be_sent(self):
        later = [row[2] for row in self.model if not row[3] and row[2] > self.now and not self.blocked(row)]
        self.schedule.ready(self.now)
        assert self.schedule.next_timer() == min(later, default=None)


class AgainstAModelWithoutOrder(AgainstAModel):
    in_order = False


for machine in (AgainstAModel, AgainstAModelWithoutOrder):
    machine.TestCase.settings = settings(max_examples=60, stateful_step_count=60, deadline=None)
TestInOrder = AgainstAModel.TestCase
TestWithoutOrder = AgainstAModelWithoutOrder.TestCase
