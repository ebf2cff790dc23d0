"""`make test-changed` chooses the tests of what has changed and of its users, and not all the others."""

import runpy
import shutil
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

SCRIPT = Path(__file__).parents[3] / ".ci/changed_tests.py"


@pytest.fixture(scope="module")
def choose():
    return runpy.run_path(str(SCRIPT))["choose"]


@pytest.mark.parametrize(
    ("changed", "chosen", "left_out"),
    [
        ("python/peercore/mesh/tasks/worker.py", ["tasks/test_tasks", "mesh/test_task_ledger"], "spaces/"),
        ("python/peercore/registry/merge.py", ["registry/test_journal", "test_service_registry_parity"], "tasks/"),
        ("python/peercore/outbox/outbox.py", ["outbox/", "queue/test_delivery_worker"], "topics/"),
        ("cpp/src/storage/deleted.cpp", ["queue/test_delivery_worker", "test_offline_queue_parity"], "test_cbor"),
        ("tests/support/agents.py", ["registry/test_registry_file"], "tasks/"),
        ("tests/python/registry/test_journal.py", ["registry/test_journal"], "registry/test_registry_file"),
        ("tests/data/release_0_6_0/mailbox.db", ["release/test_release"], "tasks/"),
        ("tests/data/release_0_14_0/surface.lines", ["release/test_release"], "tasks/"),
        ("cpp/src/bandwidth/pacer.cpp", ["bandwidth/test_slow_line"], "test_cbor"),
        ("python/peercore/__main__.py", ["cli/test_cli_usage"], "tasks/"),
        ("docs/services/registry.md", ["project/test_readme"], "registry/"),
        ("pyproject.toml", ["tasks/", "registry/", "parity/"], "data/stack"),
    ],
)
def test_a_change_chooses_its_tests(choose, changed, chosen, left_out):
    choice = choose([changed])
    assert [part for part in chosen if not any(part in file for file in choice.files)] == []
    assert [file for file in choice.files if left_out in file] == []
    assert choice.cpp is changed.startswith("cpp/")


def test_a_deleted_module_still_has_its_users(tmp_path):
    (tmp_path / ".ci").mkdir()
    choose = runpy.run_path(str(shutil.copy(SCRIPT, tmp_path / ".ci")))["choose"]
    for name, text in (("python/peercore/__init__.py", ""), ("tests/test_user.py", "import peercore.gone")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    assert "tests/test_user.py" in choose(["python/peercore/gone.py"]).files


def test_vectors_of_the_core_choose_its_tests(choose):
    assert choose(["tests/data/noise/vectors.txt"]).cpp


def test_no_change_chooses_nothing(choose):
    assert choose([]) == (False, [])
