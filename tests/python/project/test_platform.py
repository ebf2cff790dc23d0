"""What peercore needs of the platform: said in one sentence where it is missing, and loaded in the right order."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from interpreter import FREE_THREADED

ROOT = Path(__file__).parents[3]
CMAKE = shutil.which("cmake") or "cmake"
free_threaded = pytest.mark.skipif(not FREE_THREADED, reason="this Python has the GIL")


def refusal(*arguments):
    done = subprocess.run([CMAKE, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.count("CMake Error") == 1
    return " ".join(done.stderr.split())


def test_on_windows_cmake_points_to_the_section_on_environment_markers(tmp_path):
    said = refusal("-S", ROOT, "-B", tmp_path, "-GNinja", "-DCMAKE_SYSTEM_NAME=Windows")

    page, anchor = re.search(r"(docs/\S+)#(\S+)", said).groups()
    sections = (ROOT / page).read_text().split("\n## ")
    (section,) = (each for each in sections if each.splitlines()[0].lower().replace(" ", "-") == anchor)
    assert "sys_platform" in section


def test_cmake_refuses_other_systems(tmp_path):
    said = refusal("-S", ROOT, "-B", tmp_path, "-GNinja", "-DCMAKE_SYSTEM_NAME=FreeBSD")
    assert "peercore builds only on Linux and macOS, not on FreeBSD" in said


def import_core(*options):
    code = "import sys, peercore._core; print(sys._is_gil_enabled())"
    return subprocess.run([sys.executable, "-E", *options, "-c", code], capture_output=True, text=True, check=False)


@free_threaded
def test_a_free_threaded_python_enables_the_gil_and_says_so():
    done = import_core()
    assert done.stdout == "True\n"
    assert "(GIL) has been enabled to load module 'peercore._core'" in done.stderr


@free_threaded
def test_a_free_threaded_python_that_began_with_the_gil_says_nothing():
    done = import_core("-X", "gil=1")
    assert (done.stdout, done.stderr) == ("True\n", "")


@free_threaded
def test_the_core_refuses_to_load_if_the_gil_is_forced_off():
    assert "ImportError: peercore needs the GIL" in import_core("-X", "gil=0").stderr


@pytest.mark.parametrize("line", ["import peercore._core", "import peercore.cbor", "from peercore import Node"])
def test_the_sqlite_of_python_is_loaded_before_the_core(line):
    code = f"{line}; import sys; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert loaded.index("_sqlite3") < loaded.index("peercore._core")
