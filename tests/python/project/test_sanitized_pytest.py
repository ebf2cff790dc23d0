"""The runner of `make sanitize-python` lets no failure pass by running the tests again."""

import subprocess
from pathlib import Path

import pytest

RUNNER = Path(__file__).parents[2] / "sanitized_pytest"
PASSED, FAILED = "===== 3 passed in 0.10s =====", "===== 1 failed, 2 passed in 0.10s ====="
LEAK, BROKEN = "ERROR: LeakSanitizer: detected memory leaks", "LeakSanitizer has encountered a fatal error."


@pytest.mark.parametrize(
    ("first_output", "first_code", "passes"),
    [
        (PASSED, 0, True),
        ("===== 3 deselected in 0.10s =====", 5, True),
        (f"{PASSED}\n{BROKEN}", 1, True),
        (FAILED, 1, False),
        (f"{FAILED}\n{BROKEN}", 1, False),
        (f"{FAILED}\n{LEAK}", 1, False),
        (f"{PASSED}\n{LEAK}", 1, False),
        (f"===== 2 passed, 1 error in 0.10s =====\n{BROKEN}", 1, False),
        (BROKEN, 1, False),
    ],
)
def test_only_a_failure_of_the_leak_check_itself_is_tried_again(first_output, first_code, passes, tmp_path):
    fails_once = f'[ -e ran ] && exit 0; touch ran; echo "$0"; exit {first_code}'
    done = subprocess.run([RUNNER, "sh", "-c", fails_once, first_output], cwd=tmp_path, capture_output=True, text=True)
    assert (done.returncode == 0) == passes
    assert first_output in done.stdout
