"""What peercore needs of the platform: said in one sentence where it is missing, and loaded in the right order."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
CMAKE = shutil.which("cmake") or "cmake"


def refusal(*arguments):
    done = subprocess.run([CMAKE, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.count("CMake Error") == 1
    return " ".join(done.stderr.split())


def test_cmake_refuses_macos(tmp_path):
    said = refusal("-S", ROOT, "-B", tmp_path, "-DCMAKE_SYSTEM_NAME=Darwin", "-DCMAKE_CXX_COMPILER_WORKS=ON")
    assert "peercore needs Linux (epoll, eventfd, timerfd), not Darwin" in said


def test_cmake_refuses_a_free_threaded_python(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import sysconfig; sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1")
    arguments = [f"-DPython_EXECUTABLE={sys.executable}", "-P", ROOT / "cpp/cmake/RequireGil.cmake"]
    subprocess.run([CMAKE, *arguments], check=True)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    assert "is a free-threaded build: use a standard CPython" in refusal(*arguments)


@pytest.mark.parametrize("line", ["import peercore._core", "import peercore.cbor", "from peercore import Node"])
def test_the_sqlite_of_python_is_loaded_before_the_core(line):
    code = f"{line}; import sys; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert loaded.index("_sqlite3") < loaded.index("peercore._core")
