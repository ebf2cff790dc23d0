"""The manual's page on testing, as it stands there."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from waiting import SAFETY_S

pytestmark = pytest.mark.integration

PAGE = Path(__file__).parents[3] / "docs/mesh/testing.md"


def test_the_files_of_the_page_pass_under_its_command(tmp_path):
    page = PAGE.read_text()
    for name, text in re.findall(r'```\w+ title="(.*?)"\n(.*?)```', page, re.S):
        (tmp_path / name).write_text(text)
    (arguments,) = re.findall(r"```sh\npython (.*)\n```", page)
    command = [sys.executable, *arguments.split(), "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SAFETY_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f" {page.count('def test_')} passed " in done.stdout
