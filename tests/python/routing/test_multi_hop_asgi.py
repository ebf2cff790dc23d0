"""The receiving side over HTTP: what v1.2 peers get for `POST /message`, what native ones, and what the application."""

from __future__ import annotations

import asyncio
from typing import Any

import httpx
import pytest
from fastapi import FastAPI
from hop_nodes import collector, forwarded

from peercore.services.multi_hop_router import MultiHopRouter

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def a_router() -> MultiHopRouter:
    router = MultiHopRouter("b", max_queue_size=2)
    router.add_route("d", "d", 1, ["d"], True)
    return router


async def post(app: Any, content: Any, path: str = "/message") -> httpx.Response:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://b") as client:
        if isinstance(content, bytes):
            return await client.post(path, content=content)
        return await client.post(path, json=content)


@pytest.mark.parametrize(
    ("message", "status", "result"),
    [
        (forwarded(), 200, "queued"),
        (forwarded(to="b"), 200, "unhandled"),
        (forwarded(to="nowhere"), 409, "no_route"),
        (forwarded(path=["b"]), 409, "loop"),
        (forwarded(None), 400, "malformed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_forwarded_message(message: Any, status: int, result: str) -> None:
    answer = await post(a_router().asgi_app(), message)
    assert (answer.status_code, answer.json()["results"]) == (status, [result])


async def test_a_full_queue_is_told() -> None:
    app = a_router().asgi_app()
    assert [(await post(app, forwarded(f"m{number}"))).status_code for number in range(3)] == [200, 200, 429]


async def test_a_bundle_is_taken_in_order_with_a_result_for_each() -> None:
    router = a_router()
    got = collector(router)
    messages = [{**forwarded(f"m{number}", to="b"), "payload": {"n": number}} for number in range(30)]
    answer = await post(router.asgi_app(), {"bundle": [*messages, forwarded("x"), "no message", messages[0]]})
    assert answer.status_code == 200
    assert answer.json()["results"][-3:] == ["queued", "malformed", "duplicate"]
    assert [payload["n"] for payload in got] == list(range(30))
    assert router.get_stats()["dropped_duplicate"] == 1
    too_many = await post(router.asgi_app(), {"bundle": [forwarded()] * 65})
    assert too_many.status_code == 400


async def test_a_slow_handler_does_not_hold_up_the_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.multi_hop.receiver._HANDLER_GRACE_S", 0.01)
    router, ended = a_router(), asyncio.Event()

    async def take(payload: Any) -> None:
        await asyncio.sleep(0.1)
        ended.set()

    router.register_handler("default", take)
    answer = await post(router.asgi_app(), forwarded(to="b"))
    assert (answer.json()["results"], ended.is_set()) == (["local"], False)
    await asyncio.wait_for(ended.wait(), 5)


async def test_a_message_whose_sender_goes_before_its_end_is_none() -> None:
    got: list[Any] = []
    app = a_router().asgi_app(on_message=got.append)
    events = [{"type": "http.request", "body": b'{"type"', "more_body": True}, {"type": "http.disconnect"}]

    async def receive() -> Any:
        return events.pop(0)

    async def send(message: Any) -> None:
        got.append(message)

    await app({"type": "http", "method": "POST", "path": "/message", "headers": []}, receive, send)
    assert got == []


async def test_what_is_no_message() -> None:
    app = a_router().asgi_app(max_body_bytes=1000)
    assert (await post(app, b"{")).status_code == 400
    assert (await post(app, b"")).status_code == 400
    assert (await post(app, {"type": "other"})).status_code == 400
    assert (await post(app, b'{"x": "' + b"x" * 1000 + b'"}')).status_code == 413
    assert (await post(app, {}, "/elsewhere")).status_code == 404


@pytest.mark.parametrize("is_async", [False, True])
async def test_other_messages_are_the_applications(is_async: bool) -> None:
    async def later(data: Any) -> Any:
        return {"got": data}

    app = a_router().asgi_app(on_message=later if is_async else lambda data: {"got": data})
    assert (await post(app, {"type": "other"})).json() == {"got": {"type": "other"}}
    quiet = a_router().asgi_app(on_message=lambda data: None)
    assert (await post(quiet, {"type": "other"})).json() == {"status": "received"}


async def test_an_application_behind_it_gets_the_rest_whole() -> None:
    app = FastAPI()

    @app.post("/message")
    async def message(data: dict[str, Any]) -> dict[str, Any]:
        return {"own": data}

    @app.get("/health")
    async def health() -> str:
        return "ok"

    router = a_router()
    both = router.asgi_app(app)
    assert (await post(both, {"type": "other"})).json() == {"own": {"type": "other"}}
    assert (await post(both, forwarded())).json()["results"] == ["queued"]
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=both), base_url="http://b") as client:
        assert (await client.get("/health")).json() == "ok"


async def test_a_fastapi_application_gets_the_route() -> None:
    app, router = FastAPI(), a_router()
    router.add_to(app, on_message=lambda data: {"got": data})
    assert (await post(app, forwarded())).json()["results"] == ["queued"]
    assert (await post(app, {"n": 1})).json() == {"got": {"n": 1}}
