"""A task that tests steer and watch, and a submitter with its workers in this process."""

import asyncio
from collections import defaultdict

import pytest

from peercore.tasks import Task


class Team:
    """A submitter, and what its steps have done."""

    def __init__(self, meshes, boss):
        self.meshes, self.boss, self.tasks = meshes, boss, boss.tasks
        self.starts, self.running, self.hooks, self.gates = [], [], [], defaultdict(asyncio.Event)

    async def worker(self, name="worker", cls=None, concurrency=1, grace=0, allow=None, **options):
        mesh = await self.meshes.join(self.boss, name, **options)
        mesh.tasks.serve(cls or Step, concurrency=concurrency, grace=grace, allow=allow)
        return mesh

    async def submit(self, name, waits=False, fails=0, **options):
        return await self.tasks.submit(Step(name, waits, fails), **options)

    async def run(self, name, **options):
        return await (await self.submit(name, **options)).result()


class Step(Task):
    """Waits for the gate of its name if `waits` is set, and raises in its first `fails` attempts."""

    name: object
    waits: bool = False
    fails: int = 0

    async def process(self):
        self.team.starts.append(self.name)
        self.team.running.append(here := (self.name, self.mesh.name))
        try:
            await self.progress(0.5)
            if self.waits:
                await self.team.gates[self.name].wait()
            if self.attempt <= self.fails:
                raise LookupError(f"attempt {self.attempt}")
            return [self.name, self.mesh.name, self.attempt, *self.inputs]
        finally:
            self.team.running.remove(here)

    async def success(self, result):
        self.team.hooks.append((self.name, "success"))

    def failure(self, error):
        self.team.hooks.append((self.name, error.type))


@pytest.fixture
async def team(meshes, monkeypatch):
    monkeypatch.setattr("peercore.mesh.tasks.job_state.DEFAULT_RETRY_DELAY_S", 0.01)
    monkeypatch.setattr("peercore.mesh.tasks.submitter._ROUND_S", 0.02)
    monkeypatch.setattr("peercore.mesh.tasks.recovery._POLL_S", 0.02)
    Step.team = Team(meshes, await meshes.found("boss"))
    yield Step.team
    del Step.team.boss, Step.team.tasks, Step.team.meshes
