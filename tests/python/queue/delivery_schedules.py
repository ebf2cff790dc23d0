"""What the tests of DeliverySchedule share."""

from fake_delivery_queue import FakeMessage

from peercore.queue.delivery_schedule import DeliverySchedule

NOW = 1000.0
UNTIL = 1030.0


def make(concurrency=4, per_recipient=3, in_order=True):
    return DeliverySchedule(concurrency=concurrency, per_recipient=per_recipient, in_order=in_order)


def messages(**counts):
    """`messages(a=2, b=1)`: a1, a2, b1."""
    return [FakeMessage(f"{name}{n + 1}", name) for name, count in counts.items() for n in range(count)]


def claim(schedule, found, cursor="", next_due=None, until=UNTIL):
    assert schedule.begin_claim() is not None
    return schedule.claimed(found, owner="me", cursor=cursor, next_due=next_due, until=until, now=NOW)


def ids(helds):
    return [held.message.message_id for held in helds]


def start(schedule, now=NOW):
    turns = schedule.start(now)
    assert turns.give_back == []
    return turns.send
