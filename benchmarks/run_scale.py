"""Chooses the scale of a benchmark command's run."""

from __future__ import annotations

import sys

from peercore import _core
from peercore.bench.scale import FULL, QUICK, Scale


def run_scale(*, is_quick: bool) -> Scale:
    """Return the scale of a smoke test or of a measurement. Exits if the extension is not fit to be measured."""
    if is_quick:
        return QUICK
    # Not shared with `peercore bench`, because some commands also run this module on an earlier release.
    if _core.build_info()["build_type"] == "Development":
        sys.exit("This is a development build, which is not optimized. Run `make package` before you measure.")
    return FULL
