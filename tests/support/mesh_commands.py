"""Runs ``python -m peercore mesh`` in real processes."""

import asyncio
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from waiting import SAFETY_S

MESH = [sys.executable, "-m", "peercore", "mesh"]


@pytest.fixture(autouse=True)
def own_folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("PEERCORE_HOME", "PEERCORE_TICKET", "PEERCORE_TASKS_URL", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)


@asynccontextmanager
async def started(line, *words):
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(*MESH, *line.split(), *words, stdin=pipe, stdout=pipe, stderr=pipe)
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


async def ending(child, stdin=""):
    child.stdin.write(stdin.encode())
    child.stdin.close()
    output, errors = await asyncio.wait_for(child.communicate(), SAFETY_S)
    return child.returncode, output.decode(), errors.decode()


async def run(line, *words, stdin=""):
    async with started(line, *words) as child:
        return await ending(child, stdin)


async def output_of(line, *words, stdin=""):
    code, output, errors = await run(line, *words, stdin=stdin)
    assert (code, errors) == (0, "")
    return output


async def error_of(line):
    code, output, errors = await run(line)
    assert (code, output, errors.count("\n"), "peercore1_" in errors) == (1, "", 1, False), errors
    return errors
