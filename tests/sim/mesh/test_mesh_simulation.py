"""Whole meshes in virtual time: the fixed seeds have no gap, a seed replays, and the deliberate breaks fit the code."""

import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.sim.mesh import surface
from tests.sim.mesh.breaks import BREAKS, PACKAGE
from tests.sim.mesh.gaps import PROMISES, gaps, rules
from tests.sim.mesh.plan import FAULTS, FIXED_SEEDS, WORK, Plan

ROOT = Path(__file__).parents[3]


def digests(*arguments, cwd=ROOT, **variables):
    command = [sys.executable, "-m", "tests.sim.mesh", *map(str, arguments)]
    done = subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"Digest (\w+)", done.stdout)


@pytest.mark.extended
@pytest.mark.integration
def test_a_seed_replays_in_another_folder_whatever_has_run_before(tmp_path):
    # The errors of a full disk name their files, and those of tasks have tracebacks.
    options = "--jobs", 1, "--only", "spaces", "tasks", "full-disk", "--without", "absence"
    first, second = digests(1, 2, *options)
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    assert digests(2, *options, cwd=tmp_path, PYTHONMALLOC="malloc") == [second]  # objects get other addresses
    assert first != second


def test_the_fixed_seeds_have_every_kind_of_work_and_of_fault():
    plans = list(map(Plan.draw, FIXED_SEEDS))
    assert {kind for plan in plans for kind in (*plan.work, *plan.faults)} == {*WORK, *FAULTS}
    assert any(not plan.faults for plan in plans)


def test_a_gap_in_the_work_the_rules_or_the_faults_is_reported():
    used = Counter(name for name in surface.names() if name not in surface.LEFT_OUT)
    judged, struck = Counter(rules()), Counter(FAULTS)
    assert gaps(judged, used, struck) == []
    del judged["call-once"], used["Mesh.call(timeout=)"], struck["kill"]
    assert gaps(judged, used, struck) == [
        "The rule call-once has had no case.",
        "No program has used Mesh.call(timeout=).",
        "No fault of the kind kill has come.",
    ]


def test_the_table_of_promises_names_tests_that_exist():
    paths = re.findall(r"`(tests/[\w/.]+)`", PROMISES.read_text())
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.parametrize("name", BREAKS)
def test_a_break_has_its_place(name):
    assert (PACKAGE / BREAKS[name].file).read_text().count(BREAKS[name].old) == 1
