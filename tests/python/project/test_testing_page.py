"""The manual's examples of tests, as they stand there."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import SAFETY_S

pytestmark = pytest.mark.integration

DOCS = Path(__file__).parents[3] / "docs"


def test_the_files_of_the_pages_pass_under_their_command(tmp_path):
    page = (DOCS / "mesh/testing.md").read_text() + (DOCS / "services/measuring.md").read_text()
    for name, text in re.findall(r'```\w+ title="(.*?)"\n(.*?)```', page, re.S):
        (tmp_path / name).write_text(text)
    (arguments,) = re.findall(r"```sh\npython (.*)\n```", page)
    command = [sys.executable, *arguments.split(), "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SAFETY_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f" {page.count('def test_')} passed " in done.stdout
