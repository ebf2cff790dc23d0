"""`ServiceRegistry.find_by_capability` answers from an index what a look at every agent would give."""

from __future__ import annotations

import gc
import random
from pathlib import Path
from typing import Any

import pytest

from peercore.registry.agent_index import AgentIndex
from peercore.services.registry import ServiceInfo, ServiceRegistry

SKILLS = ["a", "b", "c", "d"]


@pytest.fixture
def registry(tmp_path: Path) -> ServiceRegistry:
    return ServiceRegistry(str(tmp_path), auto_save=False)


def register(registry: ServiceRegistry, entity_id: str, *skills: str) -> None:
    registry.register(entity_id, entity_id.upper(), f"http://{entity_id}", list(skills))


def found(registry: ServiceRegistry, skill: Any) -> list[str]:
    return [info.entity_id for info in registry.find_by_capability(skill)]


def looked_through(registry: ServiceRegistry, skill: str) -> list[str]:
    return [info.entity_id for info in registry._table.services.values() if skill in info.capabilities]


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


def test_only_dirty_agents_are_indexed_again(registry: ServiceRegistry, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(500):
        register(registry, f"x{number}", SKILLS[number % 4])
    held = registry.find_by_capability("a")[:3]
    found(registry, "a")
    looked_at: list[str] = []
    reindex = AgentIndex._reindex

    def noting(self: AgentIndex, entity_id: str) -> None:
        looked_at.append(entity_id)
        reindex(self, entity_id)

    monkeypatch.setattr(AgentIndex, "_reindex", noting)
    found(registry, "b")
    looked_at.clear()
    found(registry, "z")
    found(registry, "z")
    assert set(looked_at) >= {info.entity_id for info in held}
    assert looked_at[-3:] == [info.entity_id for info in held]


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
    for step in range(400):
        name = f"x{chance.randrange(12)}"
        act = chance.randrange(9)
        if act < 3:
            register(registry, name, *chance.sample(SKILLS, chance.randrange(4)))
        elif act == 3:
            registry.unregister(name)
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
            assert found(registry, skill) == looked_through(registry, skill), (step, act)
