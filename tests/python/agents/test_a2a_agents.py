"""A2A agents on the mesh, with the SDK's own client."""

import asyncio
from contextlib import aclosing

import httpx
import pytest
from a2a.client import ClientCallContext, ClientConfig
from a2a.client.errors import A2AClientError, A2AClientTimeoutError
from a2a.helpers import get_stream_response_text, new_task_from_user_message, new_text_message, new_text_part
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import a2a_pb2 as types
from a2a.utils.errors import PushNotificationNotSupportedError, TaskNotCancelableError, TaskNotFoundError
from starlette.applications import Starlette

from peercore import Mesh
from peercore.agents import RpcError, caller


class Executor(AgentExecutor):
    def __init__(self):
        self.go_on = asyncio.Event()

    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        await updater.add_artifact([new_text_part(" ".join([caller(), *context.requested_extensions]))])
        await self.go_on.wait()
        await updater.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


@pytest.fixture
def executor():
    return Executor()


@pytest.fixture
async def mesh(start_node, executor):
    """A caller, the called node and its agent's card."""
    card = types.AgentCard(name="Writer", capabilities=types.AgentCapabilities(streaming=True))
    handler = DefaultRequestHandler(executor, InMemoryTaskStore(), card)
    far = await start_node(agents={"a b": handler})
    near = await start_node(far)
    yield near, far, await near.a2a_card(f"{far.node_id}:a b")
    await handler.aclose()


def request():
    return types.SendMessageRequest(message=new_text_message("hello", role=types.ROLE_USER))


async def test_events_arrive_while_the_agent_works(mesh, executor):
    near, far, card = mesh
    assert (card.name, card.supported_interfaces[0].url) == ("Writer", f"peercore://{far.node_id}/a%20b")
    client = near.a2a_factory().create(card)
    events = client.send_message(request(), context=ClientCallContext(service_parameters={"A2A-Extensions": "urn:x"}))
    task = (await anext(events)).task
    assert get_stream_response_text(await anext(events)) == f"{near.node_id} urn:x"
    executor.go_on.set()
    assert [event.status_update.status.state async for event in events] == [types.TASK_STATE_COMPLETED]
    assert [each.id for each in (await client.list_tasks(types.ListTasksRequest())).tasks] == [task.id]
    with pytest.raises(TaskNotCancelableError):
        await client.cancel_task(types.CancelTaskRequest(id=task.id))
    with pytest.raises(TaskNotFoundError):  # a task belongs to its caller
        await far.a2a_factory().create(card).get_task(types.GetTaskRequest(id=task.id))


async def test_a_call_without_streaming_has_its_timeout_and_result(mesh, executor):
    near, _, card = mesh
    client = near.a2a_factory(ClientConfig(streaming=False)).create(card)
    with pytest.raises(A2AClientTimeoutError):
        await anext(client.send_message(request(), context=ClientCallContext(timeout=0.05)))
    executor.go_on.set()
    assert [event.task.status.state async for event in client.send_message(request())] == [types.TASK_STATE_COMPLETED]


async def test_a_call_gives_the_json_of_the_sdks_own_route(start_node, executor):
    store = InMemoryTaskStore(owner_resolver=lambda context: "everybody")
    handler = DefaultRequestHandler(executor, store, types.AgentCard(name="Writer"))
    node, app = await start_node(agents={"a": handler}), Starlette(routes=create_jsonrpc_routes(handler, "/"))
    executor.go_on.set()

    async def compare(method, **params):
        direct = await http.post("http://agent/", json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        assert await node.call_agent("a", method, params) | {"id": 1} == direct.json()

    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), headers={"A2A-Version": "1.0"}) as http:
        await compare("ListTasks")
        for name in "12":
            message = {"messageId": name, "role": "ROLE_USER", "parts": [{"text": "hello"}]}
            task_id = (await node.call_agent("a", "SendMessage", {"message": message}))["result"]["task"]["id"]
        for params in ({}, {"includeArtifacts": True}, {"pageSize": 1}, {"historyLength": 0}, {"pageSize": -1}):
            await compare("ListTasks", **params)
        for method in ("GetTask", "CancelTask"):
            await compare(method, id=task_id)
            await compare(method, id="none")
        await compare("ListTaskPushNotificationConfigs", taskId=task_id)
        await compare("GetExtendedAgentCard")
    await handler.aclose()


async def test_errors_are_the_sdks(mesh):
    near, far, card = mesh
    client = near.a2a_factory().create(card)
    with pytest.raises(TaskNotFoundError):
        await anext(client.subscribe(types.SubscribeToTaskRequest(id="none")))
    with pytest.raises(PushNotificationNotSupportedError):
        await client.create_task_push_notification_config(types.TaskPushNotificationConfig(task_id="t", url="http://x"))
    assert (await far.call_agent("a b", "GetTask", {"id": []}))["error"]["code"] == -32602
    events = client.send_message(request())
    await anext(events), await anext(events)
    far.unregister_agent("a b")
    for work in (anext(events), client.get_task(types.GetTaskRequest(id="t")), near.a2a_card(f"{far.node_id}:a b")):
        with pytest.raises(A2AClientError, match="a b"):
            await work


async def test_a_call_does_not_run_again_when_its_executors_own_call_is_refused():
    class Delegating(Executor):
        async def execute(self, context, event_queue):
            runs.append(context.message.message_id)
            await member.call("solo:missing", "go")

    runs = []
    handler = DefaultRequestHandler(Delegating(), InMemoryTaskStore(), types.AgentCard(name="Writer"))
    member = Mesh(None, create=True, name="solo", listen="tcp://127.0.0.1:0")
    member.register_agent("first", handler, ["write"])
    member.register_agent("second", handler, ["write"])
    message = {"messageId": "once", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
    async with member, aclosing(handler):
        with pytest.raises(RpcError, match="no agent 'missing'") as failure:
            await member.call("write", "SendMessage", {"message": message})
    assert runs == ["once"]
    assert failure.value.data == {"may_have_run": True}
