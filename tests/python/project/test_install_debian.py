"""`.ci/install-debian` shows apt's output only if the installation fails."""

import os
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[3]
STUBS = {
    "dpkg-query": "exit 1",
    "id": "echo 1000",
    "systemctl": "",
    # It runs only apt, so that the script changes nothing on this machine.
    "sudo": 'case $3 in apt-get) exec "$@" ;; install) cat >/dev/null ;; esac',
    "apt-get": """case $* in *update*) step=update ;; *) step=install ;; esac
        seq -f "$step: line %g" 30
        [ "$step" != "$FAILING" ] || { echo "E: $step has failed" >&2; exit 100; }""",
}


def install(tools: Path, failing: str) -> subprocess.CompletedProcess[str]:
    for name, script in STUBS.items():
        (tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (tools / name).chmod(0o755)
    environment = {"PATH": f"{tools}:{os.environ['PATH']}", "HOME": str(tools), "FAILING": failing}
    command = [ROOT / ".ci/install-debian", "cmake"]
    return subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, check=False
    )


def test_an_installation_shows_one_line_of_progress(tmp_path: Path) -> None:
    done = install(tmp_path, failing="")
    assert (done.returncode, done.stdout) == (0, "\n==> Installing Debian packages: cmake\n......\n")


@pytest.mark.parametrize("step", ["update", "install"])
def test_a_failure_shows_all_of_the_output(tmp_path: Path, step: str) -> None:
    done = install(tmp_path, failing=step)
    assert done.returncode != 0
    assert "update: line 1\n" in done.stdout
    assert done.stdout.endswith(f"E: {step} has failed\n")
