"""A failed request's bodies are freed with its error, and do not wait for the cyclic collector."""

import gc
import weakref

import pytest
from pool_managers import PEER, manager_for
from router_peers import router_for

from peercore.pool.error_import import import_errors
from peercore.services.message_router import HttpPeerService
from tests.servers.scripted import ScriptedServer, answer, forever, hang, json_answer, pause, request, reset, send

CUT = answer(b"half", content_length=100)
FAILURES = {
    "too large": [send(answer(b"x" * 2000))],
    "404": [send(answer(status=404))],
    "429": [send(answer(status=429, headers={"Retry-After": "99"}))],
    "500": [send(answer(status=500))],
    "not JSON": [send(json_answer(b"{"))],
    "reset": [reset()],
    "truncated": [send(CUT), pause(0.01), reset()],
    "truncated error": [send(answer(b"half", 400, content_length=100)), pause(0.01), reset()],
    "timeout": [hang()],
}


async def read(opening):
    return await (await opening).json()


CALLS = {
    "post": lambda pool, router: pool.post(PEER, "/", json=1),
    "checked post": lambda pool, router: pool.post(PEER, "/", json=1, raise_for_status=True, max_redirects=3),
    "stream": lambda pool, router: read(pool.post(PEER, "/", read_response=False, raise_for_status=True)),
    "call": lambda pool, router: router.call({}, capability="cap", wait=0),
    "streamed call": lambda pool, router: read(router.call({}, capability="cap", wait=0, read_response=False)),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("failure", FAILURES)
async def test_no_cycle_keeps_the_error(failure, call):
    await import_errors()
    limits = {"total_timeout": 0.05, "read_timeout": 9} if failure == "timeout" else {}
    with ScriptedServer([forever(request(), *FAILURES[failure])]) as server:
        async with manager_for(server.url, {"max_answer_bytes": 1000}, **limits) as pool:
            router = router_for(HttpPeerService(pool, **limits), "a")
            router.registry.agents[0].endpoint = server.url
            gc.disable()
            try:
                try:
                    await CALLS[call](pool, router)
                except Exception as error:
                    error.mark = Mark()
                    mark = weakref.ref(error.mark)
                await pool.stop()  # which lets the loop drop its callbacks
                assert mark() is None
            finally:
                gc.enable()


class Mark:
    """Stands for the error, since built-in exceptions have no weak references."""
