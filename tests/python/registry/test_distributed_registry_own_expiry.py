"""Entries that have another `is_expired` than the registry's: queries ask it, as v1.2 does."""

import gc
import inspect
from unittest.mock import Mock, patch

import pytest
from registry_nodes import NOW, entry, gossip, ids, make, wire

from peercore.services.distributed_registry import RegistryEntry


def answers(registry):
    """The ids in every answer."""
    return {
        "all": ids(registry.get_all_entries()),
        "find": ids(registry.find_by_capability("cap")),
        "digest": list(registry.get_digest()),
        "since": ids(registry.get_entries_since({})),
        "get": [each for each in ("a", "b") if registry.get_entry(each) is not None],
    }


def every(*expected):
    return {key: list(expected) for key in ("all", "find", "digest", "since", "get")}


@pytest.fixture
def registry():
    made = make()
    gossip(made, wire("a", capabilities=["cap"]), wire("b", capabilities=["cap"]))
    assert answers(made) == every("a", "b")
    return made


def test_a_patched_class(registry):
    with patch.object(RegistryEntry, "is_expired", return_value=True):
        assert answers(registry) == every()
        assert registry.get_stats()["expired_entries"] == 2
    assert answers(registry) == every("a", "b")


def test_one_entry(registry):
    one = registry.get_entry("a")
    one.is_expired = Mock(return_value=True)
    assert answers(registry) == every("b")
    assert registry.get_stats()["expired_entries"] == 1
    del one.is_expired
    assert answers(registry) == every("a", "b")
    with pytest.raises(AttributeError):
        del one.is_expired


def test_a_subclass():
    class Eternal(RegistryEntry):
        def is_expired(self, timeout_sec=120):
            return False

    registry = make()
    fields = {name: getattr(entry("a", capabilities=["cap"]), name) for name in RegistryEntry.__match_args__}
    assert registry.merge_entry(Eternal(**fields))
    registry._clock = lambda: NOW + 1000
    assert answers(registry) == every("a")
    assert registry.cleanup_expired() == 0


def test_cleanup_removes_what_says_so(registry):
    registry.get_entry("b").is_expired = lambda: True
    assert registry.cleanup_expired() == 1
    assert list(registry._entries) == ["a"]


def test_nothing_is_left_of_one_that_is_gone(registry):
    made = entry("c")
    made.is_expired = lambda: True
    del made
    gc.collect()
    assert registry._queries() is registry._table


def test_it_looks_like_a_method():
    assert list(inspect.signature(RegistryEntry.is_expired).parameters) == ["self", "timeout_sec"]
    assert list(inspect.signature(entry().is_expired).parameters) == ["timeout_sec"]
    assert RegistryEntry.is_expired.__qualname__ == "RegistryEntry.is_expired"
