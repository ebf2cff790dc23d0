"""`ServiceRegistry.find_by_capability` answers from an index what a look at every agent would give."""

from __future__ import annotations

import gc
import random
import weakref
from datetime import datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any

import pytest

from peercore.services.registry import ServiceInfo, ServiceRegistry

SKILLS = ["a", "b", "c", "d"]


@pytest.fixture
def registry(tmp_path: Path) -> ServiceRegistry:
    return ServiceRegistry(str(tmp_path), auto_save=False)


def register(registry: ServiceRegistry, entity_id: str, *skills: str) -> None:
    registry.register(entity_id, entity_id.upper(), f"http://{entity_id}", list(skills))


def found(registry: ServiceRegistry, skill: Any) -> list[str]:
    return [info.entity_id for info in registry.find_by_capability(skill)]


def looked_through(registry: ServiceRegistry, order: dict[str, None], skill: str) -> list[str]:
    """From copies, so that the index does not learn of it."""
    return [info.entity_id for info in map(registry.find_by_id, order) if skill in info.capabilities]


def test_a_change_of_an_agent_that_was_handed_out_is_seen(registry: ServiceRegistry) -> None:
    register(registry, "x", "a")
    register(registry, "y", "a", "b")
    (info,) = registry.find_by_capability("b")
    info.capabilities.append("c")
    assert (found(registry, "c"), found(registry, "a")) == (["y"], ["x", "y"])
    skills = info.capabilities
    del info
    gc.collect()
    assert found(registry, "d") == []
    skills[:] = ["d"]
    assert (found(registry, "d"), found(registry, "a")) == (["y"], ["x"])
    registry.list_all()[0].capabilities = ["e"]
    assert found(registry, "e") == ["x"]


def test_a_change_of_the_dict_itself_is_seen(registry: ServiceRegistry) -> None:
    register(registry, "x", "a")
    services = registry._services
    assert found(registry, "a") == ["x"]
    services["z"] = ServiceInfo("z", "Z", "http://z", ["a"])
    assert found(registry, "a") == ["x", "z"]
    del services["x"]
    del services
    assert found(registry, "a") == ["z"]
    register(registry, "x", "a")
    assert found(registry, "a") == ["z", "x"]


def test_a_change_through_the_fields_of_an_agent_is_seen(registry: ServiceRegistry) -> None:
    register(registry, "x", "a")
    fields = vars(registry.list_alive()[0])
    assert found(registry, "b") == []
    fields["capabilities"] = ["b"]
    assert found(registry, "b") == ["x"]
    fields["last_heartbeat"] -= timedelta(seconds=61)
    assert found(registry, "b") == []


def test_members_of_an_enum_and_subclasses_of_the_agent_keep_the_native_path(registry: ServiceRegistry) -> None:
    class Skill(str, Enum):  # noqa: UP042  # unlike in a StrEnum, `str()` is not the value
        A = "a"

    class Mine(ServiceInfo):
        pass

    register(registry, "x", Skill.A)
    registry._services["y"] = Mine("y", "Y", "http://y", ["a"], last_heartbeat=datetime.now().astimezone())
    assert found(registry, "a") == found(registry, Skill.A) == ["x", "y"]
    assert registry._table.select(True, 60, 60, Skill.A) is not None


def test_a_registry_that_only_its_agents_refer_to_is_collected(tmp_path: Path) -> None:
    registry = ServiceRegistry(str(tmp_path), auto_save=False)
    register(registry, "x", "a")
    registry.find_by_capability("a")[0].owner = registry
    reference = weakref.ref(registry)
    del registry
    gc.collect()
    assert reference() is None


@pytest.mark.parametrize("strange", [7, ["a"], None])
def test_capabilities_that_are_no_text(registry: ServiceRegistry, strange: Any) -> None:
    register(registry, "x", "a")
    assert found(registry, strange) == []
    registry.list_all()[0].capabilities = ["a", strange]
    assert found(registry, strange) == ["x"]
    assert found(registry, "a") == ["x"]


@pytest.mark.parametrize("seed", range(20))
def test_agrees_with_a_look_at_everybody(registry: ServiceRegistry, seed: int) -> None:
    chance = random.Random(seed)
    held: list[Any] = []
    order: dict[str, None] = {}
    for step in range(400):
        name = f"x{chance.randrange(12)}"
        act = chance.randrange(9)
        if act < 3:
            register(registry, name, *chance.sample(SKILLS, chance.randrange(4)))
            order[name] = None
        elif act == 3:
            registry.unregister(name)
            order.pop(name, None)
        elif act == 4:
            held += registry.find_by_capability(chance.choice(SKILLS))[:2]
        elif act == 5 and held:
            chance.choice(held).capabilities = chance.sample(SKILLS, 2)
        elif act == 6 and held:
            chance.choice(held).capabilities.append(chance.choice(SKILLS))
        elif act == 7:
            held.clear()
        elif chance.random() < 0.2:
            held += registry._services.values()
        for skill in SKILLS:
            assert found(registry, skill) == looked_through(registry, order, skill), (step, act)


def test_a_lookup_after_a_change_reads_only_the_agents_that_it_needs(registry: ServiceRegistry) -> None:
    for name in ("unread", "x", "y", "z"):
        register(registry, name, name)
    # The index would refuse this agent. `peek` lends nothing, so only a look at all agents can find that out.
    assert found(registry, "x") == ["x"]
    registry._table.peek("unread").capabilities = None
    for change, expected in (
        (lambda: register(registry, "new", "x"), ["x", "new"]),
        (lambda: register(registry, "y", "x"), ["x", "y", "new"]),
        (lambda: registry.unregister("x"), ["y", "new"]),
        (lambda: registry.update_solana_address("y", "address"), ["y", "new"]),
    ):
        change()
        assert found(registry, "x") == expected


def test_one_agent_under_two_ids_can_be_replaced_and_removed(registry: ServiceRegistry) -> None:
    register(registry, "x", "a")
    registry._services.update(y=registry._services["x"], z=registry._services["x"])
    assert found(registry, "a") == ["x", "x", "x"]
    register(registry, "y", "a")
    assert found(registry, "a") == ["x", "y", "x"]
    registry.unregister("x")
    assert found(registry, "a") == ["y", "x"]
    assert len(registry.list_all()) == 2
