"""The order in which a recipient's messages are tried."""

import math
import random

import pytest

from peercore.mailbox.backlog import HOLD_S, Backlog, Mail


def backlog_of(*ids):
    backlog = Backlog()
    for each in ids:
        backlog.add(Mail(each, each[0], 1, math.inf))
    return backlog


def run(backlog, handles, seconds, attempt_s=0.001):
    """Return when each message was handled, in that order."""
    now, handled = 0.0, {}
    while backlog.mails and now < seconds:
        if (mail := backlog.next(now)) is None:
            now = backlog.next_round
            continue
        outcome, now = handles(mail.id, now), now + attempt_s
        if outcome:
            handled[mail.id] = now
            backlog.remove(mail)
        else:
            backlog.failed(mail, now, has_handler=outcome is not None)
    return handled


def test_messages_of_all_senders_keep_their_order():
    assert list(run(backlog_of("a1", "b1", "b2", "a2"), lambda *_: True, 1)) == ["a1", "b1", "b2", "a2"]


@pytest.mark.parametrize("outage_s", [1, 12, 55, 3600])
def test_after_an_outage_everything_comes_soon_and_in_order(outage_s):
    ids = [f"a{number}" for number in range(10)]
    handled = run(backlog_of(*ids), lambda _, now: now > outage_s, 10_000)
    assert list(handled) == ids
    assert handled["a9"] < outage_s + 11


def test_a_message_that_always_fails_holds_back_only_its_sender_and_only_for_a_while():
    backlog = backlog_of("a1", "a2", "b1")
    handled = run(backlog, lambda name, _: name != "a1", 1000)
    assert handled["b1"] < 1
    assert HOLD_S < handled["a2"] < HOLD_S + 11
    assert list(backlog.mails) == ["a1"]


def test_a_flood_without_a_handler_costs_another_sender_one_attempt():
    backlog = backlog_of(*(f"a{number}" for number in range(1000)), "b1", "b2")
    assert run(backlog, lambda name, _: name[0] == "b" or None, 10, attempt_s=1) == {"b1": 2, "b2": 3}


@pytest.mark.parametrize("seed", range(20))
def test_whatever_fails_meanwhile_every_message_is_handled_in_the_end(seed):
    chance = random.Random(seed)
    ids = [f"{chance.choice('abc')}{number}" for number in range(60)]
    backlog = backlog_of(*ids)
    assert set(run(backlog, lambda *_: chance.choice([True, False, None]), 1e6, chance.random() * 40)) == set(ids)
    assert (backlog.bytes, backlog.next_round) == (0, math.inf)


def test_after_a_restart_old_poison_messages_block_their_lane_only_once():
    backlog = Backlog()
    for number in range(60):
        backlog.add(Mail(f"bad{number}", "ann", 1, math.inf, stored=-40 * 86_400))
    backlog.add(Mail("good", "ann", 1, math.inf, stored=0))
    assert HOLD_S < run(backlog, lambda name, _: name == "good", 10_000)["good"] < 2 * HOLD_S
