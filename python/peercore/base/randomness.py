"""Where the mesh and the layers under it draw random numbers, so that the simulator can replay a run.

Look `source` up in this module at each use. Only a test may replace it, since keys are drawn from it.
"""

from __future__ import annotations

from random import Random, SystemRandom
from uuid import UUID

source: Random = SystemRandom()
"""The operating system's generator, which neither a fork nor an application's ``random.seed`` repeats."""


def token(size: int) -> bytes:
    """Return so many bytes that nobody can guess."""
    return source.randbytes(size)


def uuid4() -> str:
    """Return a random UUID as text."""
    return str(UUID(bytes=token(16), version=4))
