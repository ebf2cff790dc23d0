"""The v1.2 distributed registry in plain Python, beside ours in one process."""

import functools
import sys
from pathlib import Path

from peercore.bench.baseline import MODULE_PREFIX, load_file

FOLDER = Path(__file__).resolve().parents[3] / "benchmarks" / "baseline"


@functools.cache
def baseline():
    """The module. What it imports by the bare name `registry` does not stay there for others."""
    registry = sys.modules.get(f"{MODULE_PREFIX}registry") or load_file(FOLDER / "registry.py")
    before = sys.modules.get("registry")
    sys.modules["registry"] = registry
    try:
        return sys.modules.get(f"{MODULE_PREFIX}distributed_registry") or load_file(FOLDER / "distributed_registry.py")
    finally:
        if before is None:
            del sys.modules["registry"]
        else:
            sys.modules["registry"] = before
