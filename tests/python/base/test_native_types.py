"""The life cycle that the extension's hand-made types share."""

import gc
import sys
import weakref

import pytest

from peercore import _core

BASES = [
    _core.AgentStore,
    _core.CircuitBreaker,
    _core.DistributedRegistry,
    _core.HopRouter,
    _core.HttpPool,
    _core.MessageRouter,
    _core.NodeCalls,
    _core.RateLimitConfigBase,
    _core.RateLimiter,
    _core.RegistryEntry,
    _core.RoutingResult,
    _core.WebSocketStream,
]


@pytest.mark.parametrize("in_cycle", [False, True])
@pytest.mark.parametrize("base", BASES)
def test_an_instance_of_a_subclass_is_finalized_once_and_releases_what_it_holds(base, in_cycle):
    events, held = [], object()
    subclass = type("Subclass", (base,), {"__del__": lambda _: events.append("finalized")})
    before = sys.getrefcount(subclass), sys.getrefcount(held)
    instance = subclass.__new__(subclass)
    instance.attribute = (held, instance if in_cycle else None)
    reference = weakref.ref(instance, lambda _: events.append("cleared"))
    del instance
    if in_cycle:
        gc.collect()
    after = sys.getrefcount(subclass), sys.getrefcount(held)
    assert (reference(), sorted(events), after) == (None, ["cleared", "finalized"], before)


@pytest.mark.parametrize("base", BASES)
def test_the_collector_may_run_during_construction(base):
    thresholds = gc.get_threshold()
    gc.set_threshold(1)
    try:
        instances = [base.__new__(base) for _ in range(100)]  # more than CPython's free list of dicts has
    finally:
        gc.set_threshold(*thresholds)
    assert gc.get_referents(*instances).count(base) == len(instances)


@pytest.mark.parametrize(
    ("owner", "method"),
    [("AgentStore", "detach"), ("HttpExchange", "end_upload"), ("WebSocketStream", "_detach")],
)
def test_a_method_through_pybind11_rejects_another_self(owner, method):
    with pytest.raises(TypeError, match=f"expected peercore._core.{owner}, got int"):
        getattr(getattr(_core, owner), method)(1)
