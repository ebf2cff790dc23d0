"""Files that past versions have written are read, and v1.2 reads what is made of them."""

import importlib
import json
import shutil
import sys
from pathlib import Path

import pytest
from agents import add, ids, made, stored

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def folder(tmp_path):
    shutil.copy(ROOT / "tests/data/registry/v1_2.json", tmp_path / "registry.json")
    return tmp_path


@pytest.fixture
def baseline(monkeypatch):
    monkeypatch.syspath_prepend(str(ROOT / "benchmarks" / "baseline"))
    module = importlib.import_module("registry")
    monkeypatch.delitem(sys.modules, "registry")
    return module


def test_a_v1_2_file_is_read(folder):
    registry = made(folder)
    assert ids(registry.list_all()) == ["agent-1", "agent-2", "naive"]
    first, second = registry.find_by_id("agent-1"), registry.find_by_id("agent-2")
    assert first.capabilities == ["review", "code"]
    assert first.registered_at.isoformat() == "2026-01-02T03:04:05.678900+00:00"
    assert (first.last_heartbeat - first.registered_at).total_seconds() == 40
    assert (second.entity_name, second.solana_address) == ("Grüße aus Köln", "So1anaAddre55")
    assert registry.find_by_id("naive").last_heartbeat.isoformat() == "2026-01-02T03:04:45.678900+00:00"
    assert registry.get_stats()["stale_agents"] == 3


def test_saving_it_changes_nothing_but_the_times_without_an_offset(folder):
    before = stored(folder)
    assert made(folder).force_save_sync()
    after = stored(folder)
    assert after.pop("saved_at") > before.pop("saved_at")
    for name in ("registered_at", "last_heartbeat"):
        before["services"][2][name] += "+00:00"
    assert json.dumps(after) == json.dumps(before)


def test_v1_2_reads_it_afterwards(folder, baseline):
    registry = made(folder)
    add(registry, "new", "x")
    theirs = baseline.ServiceRegistry(str(folder))
    assert [each.to_dict() for each in theirs.list_all()] == [each.to_dict() for each in registry.list_all()]
    assert ids(theirs.list_alive()) == ["new"]
