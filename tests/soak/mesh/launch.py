"""Begins a life of a member: ``python -m tests.soak.mesh.launch PART``; PART is JSON, see `member.Part`.

A part may name a release, which must be on the path before anything imports peercore.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path


def _use_release(folder: str) -> None:
    sys.path.insert(0, folder)
    import peercore

    if not Path(peercore.__file__).is_relative_to(folder):
        sys.exit(f"{peercore.__file__} was imported in place of the release in {folder}")


if __name__ == "__main__":
    given = json.loads(sys.argv[1])
    if given["release"]:
        _use_release(given["release"])
    from tests.soak.mesh.member import Part, main

    main(Part(**given))
