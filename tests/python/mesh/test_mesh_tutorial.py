"""The tutorial "Start a mesh", followed from its second step on: each command prints what the page shows."""

import asyncio
import os
import re
import signal
import sys
import sysconfig
import time
from contextlib import suppress
from pathlib import Path

import pytest
from waiting import SAFETY_S

PAGE = (Path(__file__).parents[3] / "docs/mesh/tutorial.md").read_text(encoding="utf-8")
FILES = re.findall(r'```python title="(.*?)"\n(.*?)```', PAGE, re.S)
STEPS = re.findall(r"```sh\n(.*?)```.*?```text\n(.*?)```", PAGE[PAGE.index("## 2. ") :], re.S)
KEEPS_RUNNING = re.compile(r"^peercore mesh (up|worker) ", re.M)
FIRST_WRITE = re.compile(rb".*stored only at 'server'.*\n")  # the one warning that the page announces


def matches(printed, shown):
    return re.fullmatch(".*".join(map(re.escape, shown.split("…"))), printed.decode())


async def output_of(child):
    output, errors = await asyncio.wait_for(child.communicate(), SAFETY_S)
    assert (child.returncode, FIRST_WRITE.sub(b"", errors, count=1)) == (0, b"")
    return output


@pytest.fixture
async def shell(tmp_path):
    """Returns a function that starts a script in the tutorial's folder."""
    programs = [Path(sys.executable).parent, sysconfig.get_path("scripts"), os.environ["PATH"]]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PEERCORE_")}
    environment["PATH"] = os.pathsep.join(map(str, programs))
    pipe, children = asyncio.subprocess.PIPE, []

    async def start(script):
        options = {"cwd": tmp_path, "env": environment, "stdout": pipe, "stderr": pipe, "start_new_session": True}
        children.append(await asyncio.create_subprocess_exec("sh", "-ec", script, **options))
        return children[-1]

    yield start
    for child in children:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        await child.communicate()


@pytest.mark.slow
async def test_each_step_prints_what_the_page_shows(shell, tmp_path):
    assert (len(FILES), len(STEPS)) == (2, 10)
    for name, code in FILES:
        (tmp_path / name).write_text(code)
    members = {}
    for script, shown in STEPS:
        child = await shell(script)
        if command := KEEPS_RUNNING.search(script):
            members[command[1]] = child
            printed = await asyncio.wait_for(child.stdout.readline(), SAFETY_S)
        else:
            printed, give_up = await output_of(child), time.monotonic() + SAFETY_S
            while printed == b"server:time\n" and time.monotonic() < give_up:  # the MCP server is still starting
                printed = await output_of(await shell(script))
        assert matches(printed, shown), f"{script} printed {printed}"

    _, errors = await asyncio.wait_for(members["worker"].communicate(), SAFETY_S)
    assert b"was removed" in errors
