"""Web requests keep their user in a context variable. No handler may see another request's user."""

import asyncio
from contextvars import ContextVar

import pytest
from waiting import until

from peercore.tasks import Task

USERS = ("ann", "ben", "cat")
user = ContextVar("user", default=None)


class Audit(Task):
    async def process(self):
        return user.get()


async def as_each_user(act):
    async def request(name):
        user.set(name)
        await act(name)

    await asyncio.gather(*map(request, USERS))


async def test_a_synchronous_change_handler_sees_the_local_writer_or_else_the_start(meshes):
    def record_at(place):
        def record(change):
            seen.append((place, change.key, user.get()))
            user.set("a handler")

        return record

    async def write(name):
        here.map("notes")[name] = True

    seen = []
    user.set("start")
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    user.set("opener")
    here, there = await server.space("plan"), await laptop.space("plan")
    for place, space in [("here", here), ("here", here), ("there", there)]:
        space.on_change(record_at(place))
    await as_each_user(write)
    await until(lambda: len(seen) == 9)
    assert set(seen) == {("here", name, name) for name in USERS} | {("there", name, "start") for name in USERS}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_local", [False, True])
async def test_no_handler_sees_another_users_context(meshes, is_local, is_async):
    def handler(kind, name_in):
        def record(*arguments):
            seen[kind, name_in(*arguments)] = user.get()

        async def record_async(*arguments):
            record(*arguments)

        return record_async if is_async else record

    async def write(name):
        space.map("notes")[name] = True

    async def submit(name):
        seen["task", name] = await (await sender.tasks.submit(Audit())).result()

    seen = {}
    receiver = await meshes.found()
    receiver.on("note", handler("message", lambda message: message.payload))
    await receiver.topics.subscribe("news", handler("topic", lambda message: message.payload))
    receiver.register_agent("audit", handler("call", lambda method, params: method))
    receiver.on_member(handler("member", lambda member: member.presence.get("user")))
    receiver.tasks.serve(Audit)
    (await receiver.space("plan")).on_change(handler("change", lambda change: change.key))
    sender = receiver if is_local else await meshes.join(receiver, "laptop")
    space = await sender.space("plan")

    await as_each_user(write)
    await as_each_user(submit)
    await as_each_user(lambda name: sender.send("server", "note", name))
    await as_each_user(lambda name: sender.call("server:audit", name))
    await as_each_user(lambda name: sender.topics.publish("news", name))
    await as_each_user(lambda name: sender.set_presence(user=name))
    await until(lambda: all((kind, "cat") in seen for kind in ("change", "message", "topic", "member")))
    assert {(kind, name): found for (kind, name), found in seen.items() if found not in (None, name)} == {}
