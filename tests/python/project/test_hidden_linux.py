"""The harness that hides Linux from peercore's Python code catches what it should, and nothing else."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from peercore.base.platform import POSIX
from tests.plugins import hidden_linux

ROOT = Path(__file__).resolve().parents[3]
IMPORTS = "import asyncio, contextlib, fcntl, os, pathlib, select, socket, time"
VIOLATIONS = {
    "select.epoll": "select.epoll()",
    "os.pipe2": "from os import pipe2",
    "time.CLOCK_BOOTTIME": "assert getattr(time, 'CLOCK_BOOTTIME', None) is None",
    "socket.TCP_KEEPIDLE": "socket.TCP_KEEPIDLE",
    "/proc/self/stat": "pathlib.Path('/proc/self/stat').read_text()",
    "/dev/shm": "os.listdir('/dev/shm')",
    "the abstract socket": "socket.create_server(f'\\0hidden-{os.getpid()}', family=socket.AF_UNIX)",
    "the ioctl 0x8913": "fcntl.ioctl(socket.socket(), 0x8913, b'lo'.ljust(40, b'\\0'))",
}


def as_module(name: str, *statements: str) -> str:
    """Return a program that runs statements as if they were in a module, and swallows their errors."""
    code = "\n".join([IMPORTS, *(f"with contextlib.suppress(Exception): {each}; print('done')" for each in statements)])
    return f"import importlib.machinery as m; exec({code!r}, {{'__spec__': m.ModuleSpec({name!r}, None)}})"


def run_hidden(program: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, hidden_linux.__file__, sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def test_the_names_come_from_typeshed() -> None:
    assert {"fdatasync", "sched_getaffinity", "O_PATH"} <= hidden_linux.missing_on_macos("os")
    assert {"SO_PEERCRED", "SOCK_NONBLOCK", "AF_NETLINK"} <= hidden_linux.missing_on_macos("socket")
    assert not {"fsync", "fork"} & hidden_linux.missing_on_macos("os")


@pytest.mark.skipif(not POSIX, reason="only the POSIX build runs with Linux hidden")
@pytest.mark.skipif(sys.platform != "linux", reason="there is no Linux to hide")
class TestOnThePosixBuild:
    def test_peercore_is_refused_and_reported_although_it_swallows_the_error(self) -> None:
        ended = run_hidden(as_module("peercore.part", *VIOLATIONS.values()))
        assert ended.returncode == 1
        assert ended.stdout.split() == ["done"]  # getattr has returned its default
        assert [what for what in VIOLATIONS if f"uses {what}" not in ended.stderr] == []

    def test_other_code_keeps_linux(self) -> None:
        ended = run_hidden(as_module("library", *VIOLATIONS.values()))
        assert (ended.returncode, ended.stderr) == (0, "")
        assert len(ended.stdout.split()) == len(VIOLATIONS) - 1  # getattr has found the name

    def test_peercore_keeps_the_selector_of_asyncio(self) -> None:
        ended = run_hidden(as_module("peercore.part", "asyncio.run(asyncio.sleep(0))"))
        assert (ended.returncode, ended.stdout) == (0, "done\n")

    def test_the_platform_folder_gets_only_the_listed_counterparts(self) -> None:
        ended = run_hidden(as_module("peercore.base.platform.part", "socket.TCP_KEEPIDLE", "select.epoll"))
        assert ended.stdout == "done\n"
        assert "select.epoll" in ended.stderr
        assert "TCP_KEEPIDLE" not in ended.stderr

    def test_a_violation_fails_its_test_and_the_marker_skips(self, tmp_path: Path) -> None:
        program = as_module("peercore.part", "select.epoll")
        (tmp_path / "test_sample.py").write_text(
            f"import pytest, subprocess, sys\n"
            f"def test_here(): exec({program!r})\n"
            f"def test_in_a_child(): subprocess.run([sys.executable, '-c', {program!r}], check=True)\n"
            f"def test_innocent(): pass\n"
            f"@pytest.mark.linux_only('QUIC')\n"
            f"def test_unported(): assert False\n"
        )
        environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        del environment[hidden_linux.VARIABLE]
        command = [sys.executable, "-m", "pytest", "-p", "tests.plugins.posix_build", "-rA"]
        output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
        assert "FAILED test_sample.py::test_here" in output
        assert "FAILED test_sample.py::test_in_a_child" in output
        assert "PASSED test_sample.py::test_innocent" in output
        assert "uses select.epoll, which macOS lacks" in output
        assert "QUIC is not available in the POSIX build" in output
