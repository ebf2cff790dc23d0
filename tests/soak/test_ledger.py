"""The soak's ledger: what balances, and every way in which it does not."""

from __future__ import annotations

import pytest

from tests.soak.journal import ACCEPTED, ARRIVED, REFUSED, SENDING, UNSURE
from tests.soak.ledger import Ledger
from tests.soak.resources import Sample, trends

OUTCOMES = {
    "arrived": ("link", ACCEPTED, [("bob", 0)], ""),
    "refused": ("queue", REFUSED, [], ""),
    "outcome unknown": ("http", UNSURE, [("bob", 0)], ""),
    "again after a restart": ("link", ACCEPTED, [("bob", 0), ("bob", 1)], ""),
    "again as announced": ("queue", ACCEPTED, [("bob", 0), ("bob", 0)], ""),
    "lost": ("queue", ACCEPTED, [], "lost"),
    "refused, yet there": ("hops", REFUSED, [("bob", 0)], "undone"),
    "twice in a life": ("request", UNSURE, [("bob", 1), ("bob", 1)], "twice"),
    "twice at all": ("http", ACCEPTED, [("bob", 0), ("bob", 1)], "twice"),
    "at the wrong agent": ("onion", ACCEPTED, [("eve", 0)], "astray"),
}


@pytest.mark.parametrize(("way", "told", "arrivals", "fault"), OUTCOMES.values(), ids=OUTCOMES)
def test_a_message_balances_or_is_named(way: str, told: str, arrivals: list[tuple[str, int]], fault: str) -> None:
    ledger = Ledger()
    for agent, life in arrivals:  # which may be heard of first
        ledger.note(agent, life, ARRIVED, way, "m")
    ledger.note("ann", 0, SENDING, way, "m", "bob")
    ledger.note("ann", 0, told, way, "m")
    account = ledger.accounts()[way]
    assert account.balances == (not fault)
    assert (account.sent, account.arrived, account.again) == (1, bool(arrivals), max(len(arrivals) - 1, 0))
    assert ledger.missing == (fault == "lost")
    if fault:
        assert getattr(account, fault) == 1
        (line,) = ledger.faults()
        assert line.startswith(f"{way} m to bob: {fault};")


def test_what_was_never_sent_is_named() -> None:
    ledger = Ledger()
    ledger.note("bob", 0, ARRIVED, "link", "m")
    assert ledger.accounts()["link"].astray == 1


def test_what_grows_is_named() -> None:
    steady = [Sample(float(at), 60.0, 30, 9) for at in range(200)]
    leaking = [Sample(float(at), 60.0 + at / 10, 30 + at, 9) for at in range(200)]
    short = leaking[:100]
    found = trends({("ann", 0): steady, ("bob", 0): leaking, ("bob", 1): short})
    assert [(each.agent, each.life, len(each.problems())) for each in found] == [("ann", 0, 0), ("bob", 0, 2)]
