"""A2A over HTTP, with the SDK's own client."""

import asyncio

import pytest
from a2a.client import A2ACardResolver, ClientCallContext, ClientConfig, ClientFactory
from a2a.helpers import new_task_from_user_message, new_text_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import a2a_pb2 as types
from a2a.utils.errors import TaskNotFoundError
from gateways import serving

PATH = "/a2a/far/a%20b"


class Executor(AgentExecutor):
    def __init__(self):
        self.go_on, self.headers = asyncio.Event(), None

    async def execute(self, context, event_queue):
        self.headers = context.call_context.state["headers"]
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        await self.go_on.wait()
        await TaskUpdater(event_queue, context.task_id, context.context_id).complete()

    async def cancel(self, context, event_queue):
        raise NotImplementedError


@pytest.fixture
def executor():
    return Executor()


@pytest.fixture
async def http(meshes, executor):
    card = types.AgentCard(name="Writer", capabilities={"streaming": True, "extended_agent_card": True})
    card.supported_interfaces.add(url="http://127.0.0.1:1", protocol_binding="JSONRPC")
    card.security_schemes["own"].api_key_security_scheme.name = "key"
    far = await meshes.found("far")
    handler = DefaultRequestHandler(executor, InMemoryTaskStore(), card, extended_agent_card=card)
    far.register_agent("a b", handler)
    async with serving(await meshes.join(far, "near")) as client:
        yield client
    await handler.aclose()


async def test_the_official_client_streams_by_the_gateways_card(http, executor):
    card = await A2ACardResolver(http, http.url + PATH).get_agent_card()
    assert [each.url for each in card.supported_interfaces] == [http.url + PATH]
    assert [each.http_auth_security_scheme.scheme for each in card.security_schemes.values()] == ["Bearer"]
    client = ClientFactory(ClientConfig(httpx_client=http)).create(card)
    assert await client.get_extended_agent_card(types.GetExtendedAgentCardRequest()) == card
    request = types.SendMessageRequest(message=new_text_message("hello", role=types.ROLE_USER))
    events = client.send_message(request, context=ClientCallContext(service_parameters={"A2A-Extensions": "urn:x"}))
    task = (await anext(events)).task
    assert executor.headers == {"a2a-version": "1.0", "a2a-extensions": "urn:x"}
    executor.go_on.set()
    assert [event.status_update.status.state async for event in events] == [types.TASK_STATE_COMPLETED]
    assert (await client.get_task(types.GetTaskRequest(id=task.id))).status.state == types.TASK_STATE_COMPLETED
    with pytest.raises(TaskNotFoundError):
        await client.get_task(types.GetTaskRequest(id="none"))
    with pytest.raises(TaskNotFoundError):
        await anext(client.subscribe(types.SubscribeToTaskRequest(id="none")))


async def test_mistakes_have_their_code(http):
    call = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks"}
    for sent, code in (
        ({"content": b"{"}, -32700),
        ({"json": {}}, -32600),
        ({"json": call | {"method": "None"}}, -32601),
        ({"json": call | {"params": [1]}}, -32602),
        ({"json": call, "headers": {"A2A-Version": "2.0"}}, -32009),
    ):
        assert (await http.post(PATH, **sent)).json()["error"]["code"] == code
    assert (await http.post("/a2a/far/none", json=call)).status_code == 404
    wrong_path = await http.post("/a2a/far:none", json=call)
    assert (wrong_path.status_code, "/a2a/MEMBER/AGENT/" in wrong_path.text) == (404, True)
    assert (await http.get("/a2a/far/none/.well-known/agent-card.json")).status_code == 404
