"""CircuitBreaker: what its callers rely on."""

import asyncio
import copy
import gc
import inspect
import itertools
import pickle
import threading
import weakref
from unittest import mock

import pytest
from manual_clock import ManualClock

from peercore.services.connection_pool import CircuitBreaker, CircuitState

ATTRIBUTES = (
    "failure_threshold",
    "recovery_timeout",
    "half_open_max_calls",
    "state",
    "failure_count",
    "success_count",
    "last_failure_time",
    "_in_flight",
)


def values(breaker):
    """Every attribute by name."""
    return {name: getattr(breaker, name) for name in ATTRIBUTES}


async def tripped(clock=None, **settings):
    """A breaker that has just opened, at its first failure."""
    breaker = CircuitBreaker(**{"failure_threshold": 1, **settings}, clock=clock)
    await breaker.record_failure()
    assert breaker.state is CircuitState.OPEN
    return breaker


async def half_open(clock, **settings):
    """A breaker that has just admitted its first probe."""
    breaker = await tripped(clock, **settings)
    clock.advance(breaker.recovery_timeout + 1)
    assert await breaker.can_execute()
    assert breaker.state is CircuitState.HALF_OPEN
    return breaker


def test_a_new_one_has_v1_2s_attributes():
    assert values(CircuitBreaker()) == {
        "failure_threshold": 5,
        "recovery_timeout": 30.0,
        "half_open_max_calls": 3,
        "state": CircuitState.CLOSED,
        "failure_count": 0,
        "success_count": 0,
        "last_failure_time": None,
        "_in_flight": 0,
    }
    assert CircuitBreaker().state is CircuitState.CLOSED
    assert bool(CircuitBreaker())


def test_it_is_made_by_position_or_by_name():
    for breaker in (CircuitBreaker(1, 2.5, 4), CircuitBreaker(failure_threshold=1, recovery_timeout=2.5)):
        assert (breaker.failure_threshold, breaker.recovery_timeout) == (1, 2.5)
    with pytest.raises(TypeError):
        CircuitBreaker(1, 2, 3, 4)
    with pytest.raises(TypeError):
        CircuitBreaker(name="x")


@pytest.mark.parametrize("bad", ["5", None, [], 1j])
def test_settings_that_are_no_numbers_are_refused(bad):
    with pytest.raises(TypeError):
        CircuitBreaker(bad)
    breaker = CircuitBreaker()
    with pytest.raises(TypeError):
        breaker.recovery_timeout = bad
    assert breaker.recovery_timeout == 30.0


async def test_any_number_is_a_setting_and_reads_back_as_given():
    breaker = CircuitBreaker(float("inf"), 1, 2.5)
    assert (breaker.failure_threshold, breaker.recovery_timeout, breaker.half_open_max_calls) == (float("inf"), 1, 2.5)
    assert type(breaker.recovery_timeout) is int
    for _ in range(100):
        await breaker.record_failure()
    assert breaker.state is CircuitState.CLOSED
    breaker.failure_threshold = 101.5
    await breaker.record_failure()
    assert breaker.state is CircuitState.CLOSED
    await breaker.record_failure()
    assert breaker.state is CircuitState.OPEN


async def test_closed_it_admits_and_a_success_starts_the_count_anew():
    breaker = CircuitBreaker(3)
    for _ in range(2):
        assert await breaker.can_execute() is True
        assert await breaker.record_failure() is None
    assert await breaker.record_success() is None
    assert breaker.failure_count == 0
    assert breaker.state is CircuitState.CLOSED


async def test_the_open_period_ends_after_the_timeout_and_not_at_it():
    clock = ManualClock()
    breaker = await tripped(clock)
    clock.advance(30.0)
    assert await breaker.can_execute() is False
    clock.advance(1 / 64)
    assert await breaker.can_execute() is True
    assert values(breaker) | {"last_failure_time": 0} == {
        **values(CircuitBreaker(1)),
        "state": CircuitState.HALF_OPEN,
        "last_failure_time": 0,
        "_in_flight": 1,
    }


async def test_a_success_while_open_leaves_it_open():
    breaker = await tripped()
    await breaker.record_success()
    assert breaker.failure_count == 0
    assert breaker.state is CircuitState.OPEN


async def test_a_failed_probe_opens_it_again():
    clock = ManualClock()
    breaker = await half_open(clock)
    await breaker.record_failure()
    assert breaker.state is CircuitState.OPEN
    assert breaker.failure_count == 1
    assert breaker.last_failure_time == clock.now
    assert await breaker.can_execute() is False


async def test_two_successes_after_one_admission_close_it():
    breaker = await half_open(ManualClock(), half_open_max_calls=2)
    await breaker.record_success()
    assert breaker.success_count == 1
    assert breaker.state is CircuitState.HALF_OPEN
    await breaker.record_success()
    assert breaker.state is CircuitState.CLOSED
    assert (breaker.failure_count, breaker.success_count) == (0, 0)


async def test_ten_concurrent_failures_count_ten():
    breaker = CircuitBreaker()
    await asyncio.gather(*(breaker.record_failure() for _ in range(10)))
    assert breaker.failure_count == 10


def test_calls_from_threads_count_exactly():
    breaker = CircuitBreaker(10**9)

    def fail():
        for _ in range(20_000):
            breaker.record_failure_now()

    threads = [threading.Thread(target=fail) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert breaker.failure_count == 80_000


async def test_the_forms_without_await_are_the_same():
    clock = ManualClock()
    breaker = CircuitBreaker(1, clock=clock)
    assert breaker.can_execute_now() is True
    assert breaker.record_failure_now() is None
    assert breaker.can_execute_now() is False
    clock.advance(31)
    assert breaker.can_execute_now() is True
    assert breaker.record_completion_now() is None
    assert breaker._in_flight == 0
    assert breaker.record_success_now() is None
    assert breaker.success_count == 1


@pytest.mark.parametrize("name", ["can_execute", "record_success", "record_failure", "record_completion"])
def test_methods_are_coroutine_functions_without_parameters(name):
    assert inspect.iscoroutinefunction(getattr(CircuitBreaker, name))
    assert str(inspect.signature(getattr(CircuitBreaker(), name))).startswith("()")
    assert getattr(CircuitBreaker, name).__doc__


async def test_nothing_happens_before_it_is_awaited():
    breaker = CircuitBreaker()
    call = breaker.record_failure()
    assert breaker.failure_count == 0
    call.close()
    assert breaker.failure_count == 0


async def test_attributes_can_be_set():
    breaker = CircuitBreaker()
    breaker.state = CircuitState.OPEN
    breaker.last_failure_time = 12345
    assert breaker.last_failure_time == 12345
    assert await breaker.can_execute() is True
    breaker.half_open_max_calls = 1
    assert await breaker.can_execute() is False
    breaker._in_flight = 0
    assert await breaker.can_execute() is True
    breaker.success_count = 7
    await breaker.record_success()
    assert breaker.state is CircuitState.CLOSED
    breaker.failure_count = 4
    await breaker.record_failure()
    assert breaker.state is CircuitState.OPEN
    breaker.last_failure_time = None
    assert breaker.last_failure_time is None


async def test_opened_by_hand_it_recovers_after_the_timeout():
    clock = ManualClock()
    breaker = CircuitBreaker(clock=clock)
    breaker.state = CircuitState.OPEN
    assert await breaker.can_execute() is False
    clock.advance(31)
    assert await breaker.can_execute() is True


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("state", "open", TypeError),
        ("state", None, TypeError),
        ("failure_count", 1.5, TypeError),
        ("failure_count", 2**70, OverflowError),
        ("_in_flight", -1, ValueError),
        ("_in_flight", 10**9, ValueError),
        ("last_failure_time", "now", TypeError),
    ],
)
def test_values_that_cannot_be_are_refused(name, value, error):
    breaker = CircuitBreaker()
    with pytest.raises(error):
        setattr(breaker, name, value)
    assert values(breaker) == values(CircuitBreaker())


async def test_an_equal_state_of_another_enum_is_taken():
    from enum import Enum

    other = Enum("CircuitState", {"OPEN": "open"})
    breaker = CircuitBreaker()
    breaker.state = other.OPEN
    assert breaker.state is CircuitState.OPEN


async def test_attributes_and_methods_can_be_patched():
    breaker = CircuitBreaker()
    for name, value in (("state", CircuitState.OPEN), ("failure_count", 3), ("recovery_timeout", 1.0)):
        before = getattr(breaker, name)
        with mock.patch.object(breaker, name, value):
            assert getattr(breaker, name) == value
        assert getattr(breaker, name) == before
    with mock.patch.object(breaker, "can_execute", return_value=False):
        assert await breaker.can_execute() is False
    assert await breaker.can_execute() is True
    with mock.patch.object(CircuitBreaker, "can_execute", autospec=True, return_value=False):
        assert await breaker.can_execute() is False
    assert await breaker.can_execute() is True
    del breaker.state
    assert not hasattr(breaker, "state")


async def test_it_can_be_subclassed():
    class Careful(CircuitBreaker):
        def __init__(self, *arguments):
            self.refused = 0
            super().__init__(*arguments)

        async def can_execute(self):
            admitted = await super().can_execute()
            self.refused += not admitted
            return admitted

    breaker = Careful(1)
    assert await breaker.can_execute() is True
    await breaker.record_failure()
    assert await breaker.can_execute() is False
    assert breaker.refused == 1
    assert repr(breaker).startswith("<Careful open")
    assert pickle.loads(pickle.dumps(CircuitBreaker(7))).failure_threshold == 7


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
async def test_pickles_and_copies_go_on_where_it_was(protocol):
    breaker = await tripped(recovery_timeout=1000)
    breaker.note = "mine"
    copies = [pickle.loads(pickle.dumps(breaker, protocol)), copy.copy(breaker), copy.deepcopy(breaker)]
    for twin in copies:
        assert values(twin) == values(breaker)
        assert twin.note == "mine"
        assert twin.state is CircuitState.OPEN
        assert await twin.can_execute() is False
        await twin.record_failure()
    assert breaker.failure_count == 1


async def test_a_pickle_keeps_the_compatible_side():
    clock = ManualClock()
    breaker = pickle.loads(pickle.dumps(CircuitBreaker(1, 1, 1, compat="v1.2")))
    assert breaker._v1_2
    twin = copy.copy(CircuitBreaker(clock=clock))
    await twin.record_failure()
    assert twin.last_failure_time == clock.now


def test_the_state_of_a_v1_2_object_is_taken():
    state = values(CircuitBreaker(2, 3, 4)) | {"_lock": asyncio.Lock(), "label": "x"}
    state |= {"failure_count": 2, "state": CircuitState.OPEN, "last_failure_time": 1000.5}
    breaker = CircuitBreaker.__new__(CircuitBreaker)
    breaker.__setstate__(dict(state))
    assert breaker.__getstate__() == state
    assert breaker.can_execute_now() is True


async def test_it_has_a_lock_that_callers_may_take():
    breaker = CircuitBreaker()
    assert breaker._lock is breaker._lock
    async with breaker._lock:
        assert await breaker.can_execute() is True
    other = asyncio.Lock()
    breaker._lock = other
    assert breaker._lock is other


def test_repr_tells_the_state():
    assert repr(CircuitBreaker(2)) == (
        "<CircuitBreaker closed failures=0/2 successes=0/3 in_flight=0 recovery_timeout=30.0>"
    )


async def test_a_clock_that_raises_is_heard():
    def broken():
        raise ArithmeticError("no time")

    breaker = CircuitBreaker(clock=broken)
    assert await breaker.can_execute() is True
    with pytest.raises(ArithmeticError):
        await breaker.record_failure()
    assert breaker.failure_count == 0
    with pytest.raises(TypeError):
        CircuitBreaker(clock=5)


def test_it_is_collected_with_what_it_refers_to():
    class Clock(ManualClock):
        pass

    clock = Clock()
    breaker = CircuitBreaker(clock=clock)
    clock.breaker = breaker
    breaker.itself = breaker
    gone = weakref.ref(breaker)
    del breaker, clock
    gc.collect()
    assert gone() is None


async def test_it_counts_how_often_it_has_opened():
    clock = ManualClock()
    breaker = await half_open(clock)
    assert breaker.trips == 1
    await breaker.record_failure()
    assert breaker.trips == 2
    with pytest.raises(AttributeError):
        breaker.trips = 0


async def test_another_init_starts_anew():
    breaker = await tripped()
    breaker.__init__(4)
    assert values(breaker) == values(CircuitBreaker(4))


def test_random_use_leaks_nothing():
    breakers = [CircuitBreaker(2, 0.0, 2, clock=ManualClock()) for _ in range(3)]
    steps = itertools.cycle(["can_execute_now", "record_failure_now", "record_success_now", "record_completion_now"])
    for breaker, step in zip(itertools.cycle(breakers), itertools.islice(steps, 9999)):
        breaker._clock.advance(1)
        getattr(breaker, step)()
        assert 0 <= breaker._in_flight <= 2
