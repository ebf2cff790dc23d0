"""Each program in docs/examples is short, uses only public names, and prints what that folder's README shows."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

FOLDER = Path(__file__).parents[3] / "docs/examples"
PROGRAMS = sorted(path.name for path in FOLDER.glob("*.py"))
OUTPUTS = dict(re.findall(r"```console\n\$ python (\w+\.py)\n(.*?)```", (FOLDER / "README.md").read_text(), re.S))
PUBLIC_MODULES = {"peercore", "peercore.mailbox", "peercore.tasks", "peercore.topics"}


def test_the_readme_shows_the_output_of_every_program() -> None:
    assert len(PROGRAMS) >= 5
    assert sorted(OUTPUTS) == PROGRAMS


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_is_short_and_uses_no_private_name(program: str) -> None:
    source = (FOLDER / program).read_text()
    assert len(source.splitlines()) < 80
    modules = {node.module for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ImportFrom)}
    assert {module for module in modules if module.startswith("peercore")} <= PUBLIC_MODULES
    assert re.findall(r"\._[a-z]\w*", source) == []


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_prints_what_the_readme_shows(program: str, tmp_path: Path) -> None:
    command = [sys.executable, "-W", "error", FOLDER / program]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout == OUTPUTS[program]
