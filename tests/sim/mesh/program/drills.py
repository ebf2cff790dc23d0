"""A drill brings about what chance rarely would. It runs before all other work, so its outcome is known exactly."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.sim.mesh.judge.faults import CUT, SUSPEND, recovered_at
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.program.app import App
from tests.sim.mesh.program.subject import Subject

_UNTIL_DEAD_S = 20.0
MAX_TEAM = 5
"""A larger team has no drills, since its idle members would cost much and show nothing."""


def cast(subject: Subject) -> list[App]:
    """Return the running members in a random order, but those with a folder first."""
    return sorted(subject.program.present(), key=lambda app: subject.dice.random() - bool(app.host.folder))


@asynccontextmanager
async def away(app: App, kind: str = CUT) -> AsyncIterator[None]:
    """Cut a member off, or suspend it. The block begins when it counts as dead, and is left when all have it back."""
    with app.program.faults.lasting(kind, app.host) as fault, app.program.network.cut(app.host.name):
        if kind == SUSPEND:
            app.loop.freeze(suspends=True)
        await asyncio.sleep(_UNTIL_DEAD_S)
        yield
        app.loop.thaw()
    await asyncio.sleep(recovered_at(fault) - now())
