"""The random source of the mesh and the layers below it, in one place so that the simulator can replay a run.

Always use it through the module, as ``randomness.source``. Only tests may replace it, since keys are drawn from it.
"""

from __future__ import annotations

from random import Random, SystemRandom
from uuid import UUID

source: Random = SystemRandom()
"""The operating system's generator, which neither a fork nor an application's ``random.seed`` repeats."""


def token(size: int) -> bytes:
    """Return `size` cryptographically secure random bytes."""
    return source.randbytes(size)


def uuid4() -> str:
    """Return a random UUID as text."""
    return str(UUID(bytes=token(16), version=4))
