"""Tasks, presence, a space and the gateway in one mesh, behind a hub."""

import pytest
from gateways import mcp_client, serving

from peercore.tasks import Task

pytestmark = pytest.mark.integration


class Remember(Task):
    key: str

    async def process(self):
        space = await self.mesh.space("plan")
        space.map("memory")[self.key] = self.mesh.name
        await space.append("remembered", self.key)
        await space.sync()


async def test_an_http_client_reads_what_the_tasks_of_a_gone_worker_have_written(meshes):
    hub = await meshes.found("hub", hub=True)
    boss = await meshes.join(hub, "boss", listen=None)
    worker = await meshes.start(None, join=await hub.invite("worker"), listen=None)
    for each in (hub, worker):
        each.tasks.serve(Remember, concurrency=3)
    jobs = [await boss.tasks.submit(Remember(key), where="worker") for key in "abc"]
    for job in jobs:
        await job.result()
    await worker.stop()
    boss.register_agent("memory", space := await boss.space("plan"))
    await space.sync()
    async with serving(hub) as http, mcp_client(f"{http.url}/mcp/boss/memory") as client:
        assert (await client.call_tool("list")).structured_content["entries"] == dict.fromkeys("abc", "worker")
        assert len((await client.call_tool("read", {"author": "worker"})).structured_content["events"]) == 3
