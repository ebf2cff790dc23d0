"""Random traces through the breaker of the baseline and the native one with ``compat="v1.2"``, side by side.

Left out is the one thing in which they differ on purpose: a failure while open, which prolongs that in v1.2. Time
moves in 1/64 s, so no result depends on how a sum is rounded.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any
from unittest import mock

import pytest
from connection_pool_sides import BASELINE, NATIVE_V1_2, side
from hypothesis import given, settings
from hypothesis import strategies as st
from rate_limiter_sides import ManualClock

METHODS = ("can_execute", "record_success", "record_failure", "record_completion")
SHOWN = ("failure_count", "success_count", "last_failure_time", "_in_flight")

STEPS = st.one_of(
    st.sampled_from([(method,) for method in METHODS]),
    st.tuples(st.just("wait"), st.one_of(st.integers(1, 64 * 4), st.sampled_from([64, 128, 129]))),
    st.tuples(st.just("set"), st.sampled_from(["failure_count", "success_count", "_in_flight"]), st.integers(0, 4)),
    st.tuples(st.just("set"), st.just("failure_threshold"), st.integers(0, 4)),
    st.tuples(st.just("state"), st.sampled_from(["CLOSED", "HALF_OPEN"])),
)


def at_once(call: Coroutine[Any, Any, Any]) -> Any:
    """The result of a method that waits for nothing."""
    try:
        call.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("the breaker waited")


def shown(breaker: Any) -> list[Any]:
    """What callers see of a breaker."""
    return [breaker.state.value, *(getattr(breaker, name) for name in SHOWN)]


@pytest.mark.integration
@settings(max_examples=400)
@given(
    parameters=st.tuples(st.integers(0, 4), st.sampled_from([0.0, 1.0, 2.0]), st.integers(0, 4)),
    trace=st.lists(STEPS, min_size=1, max_size=60),
)
def test_breakers_agree_at_every_step(parameters: tuple[int, float, int], trace: list[tuple[Any, ...]]) -> None:
    clock = ManualClock()
    theirs, ours = side(BASELINE), side(NATIVE_V1_2)
    old = theirs.breaker(*parameters)
    new = ours.breaker(*parameters, clock=clock)
    with mock.patch("time.time", clock):
        for name, *arguments in trace:
            if name == "wait":
                clock.now += arguments[0] / 64
            elif name == "set":
                setattr(old, *arguments)
                setattr(new, *arguments)
            elif name == "state":
                old.state = theirs.module.CircuitState[arguments[0]]
                new.state = ours.module.CircuitState[arguments[0]]
            elif name != "record_failure" or old.state.value != "open":
                assert at_once(getattr(new, name)()) == at_once(getattr(old, name)())
            assert shown(new) == shown(old)
