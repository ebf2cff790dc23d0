"""The commands of docs/services/switch_a_stack.md run in their order, and print what the page shows."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.servers import free_port

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/services/switch_a_stack.md").read_text()
LEFT_OUT = re.compile(r"^(pip|cd) ")  # Installing needs the network.


def steps():
    """Yield each command, and the output that the page shows for it."""
    for block, shown in re.findall(r"```sh\n(.*?)```(?:(?:(?!```).)*```text\n(.*?)```)?", PAGE, re.S):
        yield from ((line, shown) for line in block.splitlines() if not LEFT_OUT.search(line))


@pytest.mark.slow
def test_the_tutorial_works_on_the_practice_stack(tmp_path):
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    for folder in ("tests", "benchmarks"):
        (checkout / folder).symlink_to(ROOT / folder)
    metrics_port = str(free_port())
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "UVICORN_PORT": "0"}
    assert sum(bool(shown) for _, shown in steps()) == 2
    with ExitStack() as server:
        for line, shown in steps():
            command = ["sh", "-c", f"exec {line.replace('9100', metrics_port)}"]
            folder = checkout if line.startswith("cp ") else tmp_path / "practice"
            options = {"cwd": folder, "env": environment, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            if "uvicorn" in line:
                server.close()
                process = server.enter_context(subprocess.Popen(command, text=True, **options))
                server.callback(process.kill)
                assert any("Uvicorn running" in said for said in process.stdout), line
            else:
                done = subprocess.run(command, text=True, timeout=120, check=False, **options)
                assert done.returncode == 0, done.stdout
                assert shown in done.stdout
