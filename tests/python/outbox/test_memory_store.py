"""MemoryStore: what is due when, without a loop; and against a plain model under random operations."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from peercore.outbox.memory import Entry, MemoryStore
from peercore.outbox.store import ClaimRequest, SendResult

pytestmark = pytest.mark.integration

ME, OTHER = object(), object()
DELIVERED, FAILED = SendResult(), SendResult("refused")


class Numbered(Entry):
    def __init__(self, number):
        self.number = number


def make(in_order=True, clock=lambda: 0.0):
    """A store that retries after a second."""
    return MemoryStore(in_order=in_order, clock=clock, on_result=lambda *_: 1.0)


def put(store, recipient_id, number, due=None):
    entry = Numbered(number)
    store.put(entry, recipient_id, due)
    return entry


def numbers(entries):
    return [entry.number for entry in entries]


def take_next(store, owner=ME):
    return next((store.begin_attempt(lane, owner) for lane in store.lease_due(owner, 1)), None)


def deliver_all(store):
    sent = []
    while (entry := take_next(store)) is not None:
        sent.append(entry.number)
        assert store.end_attempt(ME, entry, DELIVERED) == "delivered"
        store.end_lease(entry.lane, ME)
    assert (store._lanes, store.waiting, store.in_flight) == ({}, {}, 0)
    return sent


def test_recipients_alternate_and_keep_their_order():
    store = make()
    for number in range(6):
        put(store, "ab"[number >= 4], number)
    assert deliver_all(store) == [0, 4, 1, 5, 2, 3]


def test_a_leased_lane_is_given_to_no_other_owner():
    store = make()
    first, _ = put(store, "a", 0), put(store, "a", 1)
    assert take_next(store) is first
    assert store.lease(first.lane, OTHER) is store.end_lease(first.lane, OTHER) is False
    assert store.begin_attempt(first.lane, OTHER) is take_next(store, OTHER) is None


def test_a_message_that_arrives_in_an_emptied_leased_lane_is_sent():
    store = make()
    first = put(store, "a", 0)
    store.end_attempt(ME, take_next(store), DELIVERED)
    assert store.begin_attempt(first.lane, ME) is None
    put(store, "a", 1)
    store.end_lease(first.lane, ME)
    assert deliver_all(store) == [1]


def test_messages_leave_their_lane_from_any_place():
    store = make()
    entries = [put(store, "a", number, due=9.0 if number == 0 else None) for number in range(5)]
    for number in (2, 4, 0, 0):
        store.remove(entries[number])
    put(store, "a", 5)
    assert store.next_retry() is None
    assert deliver_all(store) == [1, 3, 5]


@pytest.mark.parametrize(
    ("result", "taken_again", "verdict"),
    [(DELIVERED, False, "delivered"), (DELIVERED, True, "lost"), (FAILED, False, "lost")],
)
def test_a_late_result_counts_only_as_a_delivery_of_a_waiting_message(result, taken_again, verdict):
    store = make()
    entry = put(store, "a", 0)
    take_next(store)
    store.end_leases(lambda owner: owner is ME)
    if taken_again:
        assert take_next(store, OTHER) is entry
    assert store.end_attempt(ME, entry, result) == verdict
    assert entry.removed is (verdict == "delivered")


async def test_only_the_owner_renews_and_releases():
    store = make()
    entries = [put(store, name, 0) for name in "abc"]
    claim = await store.claim("one", ClaimRequest(30, recipients=2, per_recipient=1, after="", named={}, in_order=True))
    assert (claim.messages, bool(claim.cursor)) == (entries[:2], True)
    assert await store.renew("one", entries, 30) == [entry.message_id for entry in entries[:2]]
    assert (await store.release("two", entries), await store.release("one", entries)) == (0, 2)


class AgainstAModel(RuleBasedStateMachine):
    """The model: a list of [number, target, due, in flight] in order, searched from its beginning."""

    in_order = True

    def __init__(self):
        super().__init__()
        self.store = make(self.in_order, lambda: self.now)
        self.model = []
        self.flying = []
        self.now = 0.0
        self.count = 0

    def blocked(self, row):
        """Held back by an earlier message of its target, or by one that is being sent."""
        if not self.in_order:
            return False
        before = self.model[: self.model.index(row)]
        return any(other[1] == row[1] for other in before) or any(e.recipient_id == row[1] for e in self.flying)

    def sendable(self):
        return [row for row in self.model if not row[3] and row[2] <= self.now and not self.blocked(row)]

    def row_of(self, entry):
        return next(row for row in self.model if row[0] == entry.number)

    @rule(to=st.sampled_from("abc"), wait=st.sampled_from([None, 0.5, 2.0]))
    def arrives(self, to, wait):
        due = None if wait is None else self.now + wait
        put(self.store, to, self.count, due)
        self.model.append([self.count, to, self.now if due is None else due, False])
        self.count += 1

    @rule()
    def send_one(self):
        possible = [row[0] for row in self.sendable()]
        entry = take_next(self.store)
        assert (entry is None) == (not possible)
        if entry is not None:
            assert entry.number in possible
            self.row_of(entry)[3] = True
            self.flying.append(entry)

    @rule(data=st.data(), outcome=st.sampled_from(["delivered", "failed", "released"]))
    def settles(self, data, outcome):
        if not self.flying:
            return
        entry = data.draw(st.sampled_from(self.flying))
        self.flying.remove(entry)
        row = self.row_of(entry)
        row[3] = False
        if outcome == "delivered":
            assert self.store.end_attempt(ME, entry, DELIVERED) == "delivered"
            self.model.remove(row)
        elif outcome == "failed":
            assert self.store.end_attempt(ME, entry, FAILED) == "retry"
            row[2] = self.now + 1.0
            if not self.in_order:
                self.model.remove(row)
                self.model.append(row)
        self.store.end_lease(entry.lane, ME)

    @rule()
    def drop_oldest(self):
        waiting = [row for row in self.model if not row[3]]
        entry = self.store.oldest()
        assert (entry is None) == (not waiting)
        if entry is not None:
            assert entry.number == waiting[0][0]
            self.store.remove(entry)
            self.model.remove(waiting[0])

    @rule(seconds=st.sampled_from([0.3, 1.0, 5.0]))
    def time_passes(self, seconds):
        self.now += seconds

    @rule()
    def due_times_are_set_anew(self):
        self.store.reschedule(lambda entry: entry.due)

    @invariant()
    def same_messages(self):
        assert numbers(self.store.entries()) == [row[0] for row in self.model if not row[3]]
        assert self.store.in_flight == len(self.flying)

    @invariant()
    def the_timer_is_the_first_one_that_could_be_sent(self):
        later = [row[2] for row in self.model if not row[3] and row[2] > self.now and not self.blocked(row)]
        self.store.lease_due(ME, 0)  # ends the back-offs that are over
        retry = self.store.next_retry()
        assert (retry and retry.due) == min(later, default=None)


class AgainstAModelWithoutOrder(AgainstAModel):
    in_order = False


for machine in (AgainstAModel, AgainstAModelWithoutOrder):
    machine.TestCase.settings = settings(max_examples=25, stateful_step_count=50)
TestInOrder = AgainstAModel.TestCase
TestWithoutOrder = AgainstAModelWithoutOrder.TestCase
