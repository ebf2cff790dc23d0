"""`make` installs the build of the extension that a target needs, and builds nothing twice."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[3]
# The steps that must not overlap sleep, so that an overlap shows.
STUBS = {
    ".ci/install-debian": "",
    ".ci/install-package": 'echo "$2" >>steps; sleep 0.2; echo "$2" >installed',
    ".ci/use-sources": '[ -z "$INTERRUPTED" ] && mv installed python/peercore/_core.abi.so',
    ".ci/ctest": "",
    "tools/cmake": "",
    "tools/python3": """case $2 in
        venv) echo venv >>steps; sleep 0.2; mkdir -p "$3/bin"; cp "$0" "$3/bin/python" ;;
        pytest | peercore) echo "$2 on $(cat python/peercore/_core.abi.so)" >>steps ;;
    esac""",
}


@pytest.fixture
def make(tmp_path):
    """Run the real Makefile with stubs for the tools, and return the steps that it took."""
    for folder in (".ci", "benchmarks", "cpp/bindings", "python/peercore", "tests", "tools"):
        (tmp_path / folder).mkdir(parents=True)
    for name in ("Makefile", "CMakeLists.txt", "pyproject.toml", ".ci/common.sh", ".ci/releases"):
        shutil.copyfile(ROOT / name, tmp_path / name)
    shutil.copytree(ROOT / ".ci/make", tmp_path / ".ci/make")
    for name, script in STUBS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    def run(*arguments, code=0):
        (tmp_path / "steps").write_text("")
        environment = {"PATH": f"{tmp_path}/tools:{os.environ['PATH']}", "HOME": str(tmp_path)}
        done = subprocess.run(["make", *arguments], cwd=tmp_path, env=environment, capture_output=True, check=False)
        assert done.returncode == code, done.stderr
        return (tmp_path / "steps").read_text().splitlines()

    return run


def test_a_fresh_clone_gets_one_environment_and_a_development_build(make):
    assert make("test") == ["venv", "build/dev", "pytest on build/dev"]


def test_the_tests_use_the_optimized_build_until_a_source_changes(make, tmp_path):
    assert make("demo") == ["venv", "build/wheel", "peercore on build/wheel"]
    assert make("test") == ["pytest on build/wheel"]
    (tmp_path / "cpp/new.cpp").touch()
    assert make("test") == ["build/dev", "pytest on build/dev"]
    assert make("demo") == ["build/wheel", "peercore on build/wheel"]


def test_parallel_targets_do_not_install_both_builds_at_once(make):
    assert make("-j", "demo", "test") == ["venv", "build/wheel", "peercore on build/wheel", "pytest on build/wheel"]


def test_an_interrupted_installation_is_not_tested(make):
    make("dev-package")
    make("package", "INTERRUPTED=1", code=2)
    assert make("test") == ["build/dev", "pytest on build/dev"]
