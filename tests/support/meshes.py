"""Members of a mesh in this process, on loopback."""

import asyncio

import pytest

from peercore import Mesh


class Meshes:
    """Starts members, each in a folder of its name, and stops them at the end of the test."""

    def __init__(self, root):
        self.root, self.started = root, []

    async def start(self, folder, **options):
        """Start on a folder; None keeps nothing."""
        mesh = Mesh(folder and self.root / folder, **{"listen": "tcp://127.0.0.1:0", **options})
        self.started.append(mesh)
        await mesh.start()
        return mesh

    async def found(self, name="server", **options):
        return await self.start(name, create=True, name=name, **options)

    async def join(self, inviter, name, admin=False, **options):
        return await self.start(name, join=await inviter.invite(name, admin=admin), **options)


@pytest.fixture
async def meshes(tmp_path):
    made = Meshes(tmp_path)
    yield made
    await asyncio.gather(*(mesh.stop() for mesh in made.started))
