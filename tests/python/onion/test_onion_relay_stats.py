"""Which relays a node avoids and which it favours, after what it has seen of them."""

from __future__ import annotations

import random

from peercore.onion.relay_stats import SUSPECT_S, RelayStats


def test_relays_of_a_silent_path_are_doubted_for_a_while() -> None:
    known = RelayStats()
    known.timed_out(["a", "b"], sent=10.0, now=11.0)
    assert known.suspected(11.0) == {"a", "b"}
    assert known.suspected(11.0 + SUSPECT_S) == set()


def test_later_messages_clear_those_that_they_came_over() -> None:
    known = RelayStats()
    known.timed_out(["a", "b"], sent=10.0, now=11.0)
    known.responded(["a"], sent=10.5)
    assert known.suspected(12.0) == {"b"}
    known.timed_out(["a", "b"], sent=10.2, now=12.0)
    assert known.suspected(12.0) == {"b"}, "what left before does not speak against it"
    known.timed_out(["a"], sent=11.5, now=13.0)
    assert known.suspected(13.0) == {"a", "b"}


def test_relays_without_a_link_are_told_from_the_doubted() -> None:
    known = RelayStats()
    known.timed_out(["a", "b"], sent=10.0, now=11.0)
    assert known.unreached("b", now=11.0)
    assert not known.unreached("b", now=12.0), "that was known"
    assert known.away(12.0) == {"b"}
    assert known.away(12.0 + SUSPECT_S) == set()
    assert known.unreached("b", now=12.0 + SUSPECT_S)
    known.responded(["b"], sent=80.0)
    assert known.away(80.0) == set()


def test_one_dead_relay_is_found_among_many() -> None:
    draw, known, relays = random.Random(4), RelayStats(), [f"relay-{number}" for number in range(10)]
    for sent in range(100):
        path = draw.sample(relays, 3)
        if "relay-7" in path:
            known.timed_out(path, sent, sent + 1)
        else:
            known.responded(path, sent)
    for relay in relays:
        if relay != "relay-7":
            known.responded([relay], 100.0)
    assert known.suspected(100.0) == {"relay-7"}


def test_quick_relays_weigh_more_but_only_so_much() -> None:
    known = RelayStats()
    for number, taken in enumerate((0.001, 0.01, 0.01, 0.01, 1.0)):
        known.responded([str(number)], float(number), taken)
    assert known.weights(1.0) == {}, "unless asked for, all are alike"
    weights = known.weights(4.0)
    assert weights == {"0": 2.0, "1": 1.0, "2": 1.0, "3": 1.0, "4": 0.5}


def test_times_are_smoothed() -> None:
    known = RelayStats()
    known.responded(["quick"], 0.0, 0.1)
    known.responded(["other"], 0.0, 0.1)
    known.responded(["quick"], 1.0, 0.9)
    assert 0.4 < known.weights(100.0)["quick"] < 1


def test_only_so_many_are_remembered() -> None:
    known = RelayStats()
    for number in range(10_001):
        known.timed_out([str(number)], 0.0, 0.0)
    assert len(known.suspected(1.0)) == 10_000
