"""A peer's default headers reach that peer, and nobody else."""

from __future__ import annotations

import io
import logging
import pickle
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, Delays, busy, make_manager, manager_for

from tests.servers.scripted import Request, ScriptedServer, answer, forever, respond

SECRET = "hunter2"
KEY = {"X-Api-Key": SECRET}
PATHS = pytest.mark.parametrize(
    "options", [{}, {"deadline": 600}, {"max_line_size": 9999}], ids=["fast path", "Python", "aiohttp"]
)


def redirecting(locations: dict[str, str] | None = None) -> ScriptedServer:
    """A server that redirects the paths in `locations`, and responds to all others with 200."""

    def handle(request: Request) -> bytes:
        if locations and request.target in locations:
            return answer(status=307, headers={"Location": locations[request.target]})
        return answer()

    return ScriptedServer([forever(respond(handle))])


def keys_seen(server: ScriptedServer) -> list[str | None]:
    return [request.headers.get("x-api-key") for request in server.requests]


@PATHS
@pytest.mark.parametrize("of_manager", [{}, {"compat": "v1.2"}])
async def test_defaults_override_the_pool_and_a_call_overrides_them(options: Any, of_manager: Any) -> None:
    defaults = {"x-api-key": SECRET, "user-agent": "shop", "content-type": "application/vnd.api+json"}
    own = {"X-API-KEY": "other", "Content-Type": "text/plain"}
    with redirecting() as server:
        async with manager_for(server.url, of_manager, headers=defaults) as manager:
            await manager.post(PEER, "/", json=1, **options)
            await manager.post(PEER, "/", json=1, headers=own, **options)
    first, second = server.requests
    assert [first.headers[name] for name in defaults] == list(defaults.values())
    assert [second.headers[name] for name in defaults] == ["other", "shop", "text/plain"]
    for request in server.requests:
        assert [request.head.lower().count(name.encode()) for name in defaults] == [1, 1, 1]


@PATHS
@pytest.mark.filterwarnings("ignore:.*[aA]uth.* deprecated:DeprecationWarning")
async def test_a_default_authorization_overrides_the_url_but_not_the_call(options: Any) -> None:
    with redirecting() as server:
        url = server.url.replace("//", "//user:password@")
        async with manager_for(url, headers={"Authorization": SECRET}) as manager:
            await manager.get(PEER, "/", **options)
            manager.register_peer(PEER, server.url, headers={"Authorization": SECRET})
            await manager.get(PEER, "/", auth=aiohttp.BasicAuth("a", "b"), **options)
    assert [request.headers["authorization"] for request in server.requests] == [SECRET, "Basic YTpi"]


@PATHS
async def test_a_multipart_form_keeps_its_content_type(options: Any) -> None:
    with redirecting() as server:
        async with manager_for(server.url, headers={"Content-Type": "application/json"}) as manager:
            await manager.post(PEER, "/", data={"file": io.BytesIO(b"x")}, **options)
    assert server.requests[0].headers["content-type"].startswith("multipart/form-data; boundary=")


@PATHS
async def test_a_redirect_to_another_origin_drops_them_for_good(options: Any) -> None:
    locations: dict[str, str] = {}
    with redirecting(locations) as server, redirecting(locations) as other:
        locations.update({"/": "/same", "/same": f"{other.url}/other", "/other": f"{server.url}/back"})
        async with manager_for(server.url, headers=KEY) as manager:
            await manager.get(PEER, "/", headers={"X-Own": "1"}, **options)
    assert keys_seen(server) == [SECRET, SECRET, None]
    assert keys_seen(other) == [None]
    assert other.requests[0].headers["x-own"] == "1"


@PATHS
async def test_registering_again_replaces_them_and_keeps_the_connection(options: Any) -> None:
    headers = dict(KEY)
    with redirecting() as server:
        async with manager_for(server.url, headers=headers) as manager:
            headers["X-Api-Key"] = "rotated"
            await manager.get(PEER, "/", **options)
            for settings in ({"headers": headers}, {}):
                manager.register_peer(PEER, server.url, max_retries=1, **settings)
                await manager.get(PEER, "/", **options)
    assert keys_seen(server) == [SECRET, "rotated", None]
    assert len(server.connections) == 1


@PATHS
async def test_a_retry_does_not_take_the_old_key_to_a_new_url(delays: Delays, options: Any) -> None:
    with ScriptedServer(busy()) as old, redirecting() as new:
        async with manager_for(old.url, headers=KEY, max_retries=2) as manager:
            delays.meanwhile = lambda: manager.register_peer(PEER, new.url, headers={"X-Api-Key": "new"})
            await manager.get(PEER, "/", **options)
    assert keys_seen(old) + keys_seen(new) == [SECRET, "new"]


@PATHS
@pytest.mark.parametrize(
    "response",
    [answer(status=503), answer(status=302, headers={"Location": "/"}), b"nonsense\r\n\r\n"],
    ids=["503", "redirect loop", "not HTTP"],
)
async def test_no_log_repr_or_statistic_shows_them(
    delays: Delays, caplog: pytest.LogCaptureFixture, options: Any, response: bytes
) -> None:
    caplog.set_level(logging.DEBUG)
    with ScriptedServer([forever(respond(lambda _: response))]) as server:
        async with make_manager() as manager:
            config = manager.register_peer(PEER, server.url, headers={**KEY, "Cookie": f"id={SECRET}"})
            with pytest.raises(aiohttp.ClientError) as raised:
                await manager.get(PEER, "/", cookies={"other": "1"}, **options)
            error: Any = raised.value
            shown = [error, str(error), error.request_info.headers, manager, manager.snapshot(), caplog.text]
            shown += [pickle.dumps(config), vars(manager._peers[PEER])]
            assert SECRET not in repr(shown)
    assert server.requests[0].headers["cookie"] == f"id={SECRET}; other=1"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"headers": SECRET}, "headers must be a mapping"),
        ({"headers": {"X-Api-Key": None}}, "value must be str"),
        ({"headers": {"X-Api-Key": f"{SECRET}\n"}}, "X-Api-Key contains a line break"),
        ({"headers": {f"Key: {SECRET}": ""}}, "header name"),
        ({"headers": {"Content-Length": "1"}}, "cannot be a default"),
        ({"read_timeout": "10"}, "read_timeout must be a number"),
        ({"read_timeout": -1}, "read_timeout must be 0 seconds or more"),
    ],
)
async def test_invalid_settings_are_reported_at_registration(
    caplog: pytest.LogCaptureFixture, settings: dict[str, Any], message: str
) -> None:
    async with make_manager() as strict, make_manager(compat="v1.2") as lenient:
        with pytest.raises((TypeError, ValueError), match=message) as raised:
            strict.register_peer(PEER, "http://127.0.0.1", **settings)
        assert not strict.snapshot()
        lenient.register_peer(PEER, "http://127.0.0.1", **settings)
    assert message in caplog.text
    assert SECRET not in f"{raised.value} {caplog.text}"
