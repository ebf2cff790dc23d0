"""The loop that tries again."""

import asyncio

import pytest
from waiting import SAFETY_S

from peercore.base.attempts import Attempts


def test_waits_grow_until_a_success_has_lasted(monkeypatch):
    now, each = 0.0, Attempts(1.0, 8.0, stable_s=10.0)
    monkeypatch.setattr("peercore.base.clock.monotonic", lambda: now)
    assert [each.next_delay() for _ in range(5)] == pytest.approx([1, 2, 4, 8, 8], rel=0.2)
    for lasts, delay in ((9.0, 8), (10.0, 1)):
        each.succeeded()
        now += lasts
        assert each.next_delay() == pytest.approx(delay, rel=0.2)
    now += 100
    assert each.next_delay() == pytest.approx(2, rel=0.2)


async def test_the_first_round_begins_at_once_and_an_event_ends_a_wait():
    each = Attempts(1e6, 1e6, wake=(wake := asyncio.Event()))
    assert (await asyncio.wait_for(anext(each), SAFETY_S)).failures == 0
    second = asyncio.ensure_future(anext(each))
    assert not (await asyncio.wait([second], timeout=0.01))[0]
    wake.set()
    assert ((await asyncio.wait_for(second, SAFETY_S)).failures, wake.is_set()) == (1, False)
