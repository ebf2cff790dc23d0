"""Skips the tests that mount a file system or create a namespace, on a host that does not allow it.

Being root is not enough, as in a container without ``--privileged``, so each check tries the operation. `.ci/run` sets
PEERCORE_REQUIRE_PRIVILEGES, which turns these skips into failures.
"""

import os
import subprocess
from typing import NoReturn

import pytest


def skip_unprivileged(reason: str) -> NoReturn:
    if os.environ.get("PEERCORE_REQUIRE_PRIVILEGES"):
        pytest.fail(f"{reason} (this run needs root, and in a container --privileged)", pytrace=False)
    pytest.skip(reason)


def run_privileged(*command: object) -> None:
    """Run a command that needs privileges, and skip the test if it fails."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        skip_unprivileged(f"this host does not allow `{words[0]}`: {done.stderr.strip()}")
