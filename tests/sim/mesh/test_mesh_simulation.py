"""Whole meshes in virtual time: fixed seeds pass, a seed replays, and the deliberate breaks still fit the code."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.mesh.breaks import BREAKS, PACKAGE
from tests.sim.mesh.plan import FIXED_SEEDS, KINDS, Plan
from tests.soak.mesh.seats import HUBS, VISITOR

ROOT = Path(__file__).parents[3]


def digests(*seeds, cwd=ROOT, **variables):
    command = [sys.executable, "-m", "tests.sim.mesh", "--jobs", "1", *map(str, seeds)]
    done = subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"Digest (\w+)", done.stdout)


@pytest.mark.parametrize(
    "seed", [*FIXED_SEEDS[2:5], *(pytest.param(each, marks=pytest.mark.integration) for each in FIXED_SEEDS[5:])]
)
def test_a_seed_passes(seed):
    assert len(digests(seed)) == 1


@pytest.mark.integration
def test_a_seed_replays_in_another_folder_whatever_has_run_before(tmp_path):
    first, second = digests(*FIXED_SEEDS[:2])
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    (tmp_path / "benchmarks").symlink_to(ROOT / "benchmarks")
    assert digests(FIXED_SEEDS[1], cwd=tmp_path, PYTHONMALLOC="malloc") == [second]  # objects get other addresses
    assert first != second


def test_the_fixed_seeds_have_every_kind_of_fault_and_of_member():
    plans = list(map(Plan.draw, FIXED_SEEDS))
    assert {kind for plan in plans for kind in plan.intervals} == set(KINDS)
    assert {seat for plan in plans for seat in plan.seats} >= {*HUBS, VISITOR, "ivy"}


@pytest.mark.parametrize("name", BREAKS)
def test_a_break_has_its_place(name):
    assert (PACKAGE / BREAKS[name].file).read_text().count(BREAKS[name].old) == 1
