"""A command imports only what it uses."""

from __future__ import annotations

import asyncio
import gc
import json
import re
import sys
from pathlib import Path
from subprocess import PIPE

import pytest

from peercore import Mesh
from peercore.cli import main

pytestmark = pytest.mark.integration

# pydantic is missing here, since recent releases of typer import it for every parameter.
LIBRARIES = r"aiohttp|httpx|starlette|uvicorn|mcp|a2a|redis|asyncpg|zeroconf|rich\.console|statistics"
PARTS = r"metrics|topics|mailbox|queue|bench|tasks|cli\.run|pool\.manager|groups\.group|agents\.(node|stdio|bridge)"
PARTS_OF_THE_MESH = r"mesh|gateway|mail|tasks|servers|wake|spaces\.space"
HEAVY = re.compile(rf"({LIBRARIES}|peercore\.({PARTS}|mesh\.({PARTS_OF_THE_MESH})))(\..*)?")
COMMAND = """
import gc, json, sys
from peercore.cli import main
try:
    main()
finally:
    print(json.dumps([gc.isenabled(), list(sys.modules)]))
"""


async def test_mesh_call_imports_nothing_heavy(tmp_path: Path) -> None:
    async with Mesh(tmp_path / "server", create=True, name="server", listen="tcp://127.0.0.1:0") as mesh:
        mesh.register_agent("echo", lambda method, params: params)
        words = "mesh", "call", "server:echo", "m", "[1]", "--home", tmp_path / "shell", "--join", await mesh.invite()
        command = await asyncio.create_subprocess_exec(sys.executable, "-c", COMMAND, *words, stdout=PIPE)
        *result, last = (await command.communicate())[0].splitlines()
    is_collecting, modules = json.loads(last)
    assert json.loads(b"".join(result)) == [1]
    assert is_collecting
    assert [name for name in modules if HEAVY.fullmatch(name)] == []


def test_the_help_lists_the_commands_that_a_call_leaves_out(capsys: pytest.CaptureFixture[str]) -> None:
    frozen = gc.get_freeze_count()
    for words in (["mesh", "call", "--help"], ["mesh", "--help"]):
        with pytest.raises(SystemExit):
            main(words)
    listed = re.findall(r"^  (\w+)  ", capsys.readouterr().out.rpartition("Commands:")[2], re.MULTILINE)
    assert {"up", "call", "connect", "space", "worker", "jobs"} <= set(listed)
    assert gc.get_freeze_count() <= frozen
