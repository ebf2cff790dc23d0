"""The last release, beside which tests and benchmarks run. `make released` builds it."""

from pathlib import Path

_ROOT = Path(__file__).parents[1]

VERSION = (_ROOT / ".ci/releases").read_text().split()[0]
FOLDER = _ROOT / "build/released" / VERSION
"""Where its package is installed."""
