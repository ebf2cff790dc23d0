"""The gateway's token, guards, bounds, topics and life cycle."""

import asyncio
import json
import signal
import sys
from subprocess import PIPE

import httpx
import pytest
from gateways import AUTHORIZED, TOKEN, events_of, serving
from starlette.applications import Starlette
from starlette.routing import Mount
from waiting import until

from peercore import Mesh
from peercore.cli.mesh.http import serving_http
from peercore.mesh.gateway import responses, server
from peercore.mesh.member_list import REMOVED

ORIGIN = "https://app.example"


@pytest.fixture
async def mesh(meshes):
    return await meshes.found("near")


@pytest.fixture
async def http(mesh):
    async with serving(mesh, origins=["HTTPS://App.example:443/"]) as client:
        yield client


async def test_all_but_health_needs_the_token(http):
    assert "peercore_up" in (await http.get("/metrics")).text
    for given in ("", "Bearer", "Bearer wrong", f"Basic {TOKEN}", "Bearer é".encode()):
        for path in ("/mcp", "/mcp/a/b", "/a2a/a/b/.well-known/agent-card.json", "/topics/health", "/metrics"):
            assert (await http.get(path, headers={"authorization": given})).status_code == 401
    health = await http.get("/health", headers={"authorization": ""})
    assert health.json() == {"status": "healthy"}
    assert "mesh" in (await http.get("/health")).json()["components"]


async def test_foreign_origins_and_hosts_are_refused(http):
    for header, status, values in (
        ("origin", 200, [ORIGIN, http.url]),
        ("origin", 403, ["null", "http://app.example", f"{ORIGIN}.other.example", "http://127.0.0.1:1"]),
        ("host", 200, ["LOCALHOST:1", "[::1]", "app.example"]),
        ("host", 421, ["other.example", "127.0.0.1.other.example", "other.example@localhost"]),
    ):
        for value in values:
            assert (await http.get("/health", headers={header: value})).status_code == status, value


async def test_an_admitted_origin_gets_cors_also_with_errors(http):
    http.headers = {"origin": ORIGIN}
    asked = {"access-control-request-method": "DELETE", "access-control-request-headers": "authorization,mcp-name"}
    for response, status in ((await http.options("/mcp", headers=asked), 200), (await http.post("/mcp"), 401)):
        assert (response.status_code, response.headers["access-control-allow-origin"]) == (status, ORIGIN)
    assert "mcp-session-id" in response.headers["access-control-expose-headers"]


async def test_the_token_is_the_environments_or_kept_in_the_folder(mesh, tmp_path, monkeypatch):
    monkeypatch.setenv("PEERCORE_HTTP_TOKEN", "")
    file = tmp_path / "near/http_token"
    assert mesh.asgi_app().token == mesh.asgi_app().token == file.read_text().strip()
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_text("")
    for bad in ({}, {"token": ""}, {"token": TOKEN, "origins": "*"}):
        with pytest.raises(ValueError, match=r"token|origin"):
            mesh.asgi_app(**bad)
    monkeypatch.setenv("PEERCORE_HTTP_TOKEN", "given")
    assert mesh.asgi_app().token == "given"


async def test_bodies_and_streams_are_bounded(http, monkeypatch):
    async def chunks():
        for _ in range(17):
            yield bytes(1 << 20)

    for path, body in (("/mcp", bytes((16 << 20) + 1)), ("/a2a/a/b", chunks()), ("/topics/a", chunks())):
        assert (await http.post(path, content=body)).status_code == 413
    monkeypatch.setattr(responses, "MAX_REPLIES", 1)
    async with http.stream("GET", "/topics"):
        assert (await http.get("/topics")).status_code == 503


async def test_silent_connections_keep_nobody_out_and_end_no_stream(http, monkeypatch):
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 2)
    async with http.stream("GET", "/topics") as stream:
        silent, writer = await asyncio.open_connection("127.0.0.1", http.base_url.port)
        await http.post("/topics/a", json=1)
        assert (await silent.read(), (await anext(events_of(stream)))["payload"]) == (b"", 1)
        writer.close()


def test_only_the_slowest_reader_is_dropped(monkeypatch):
    monkeypatch.setattr(responses, "MAX_UNREAD_BYTES", 1000)
    replies = responses.Replies()
    slow, other = replies.new(), replies.new()
    slow.push(bytes(900))
    other.push(bytes(100))
    assert (replies.open, replies.unread) == ({other}, other.unread)


async def test_topics_pass_both_ways_whatever_the_payload(http, mesh, meshes):
    far = await meshes.join(mesh, "far")
    async with http.stream("GET", "/topics?filter=doors/+") as stream:
        events = events_of(stream)
        for payload, shown in ((b"\xff", {"$hex": "ff"}), (float("nan"), None), (10**5000, None), ("a\nb", "a\nb")):
            await far.topics.publish("doors/back", payload)
            event = await anext(events)
            assert (event["payload"], event["sender"]) == (shown, "far")
        assert (await http.post("/topics/doors/front", json=[1])).is_success
        assert await anext(events) == {"topic": "doors/front", "payload": [1], "sender": "near"}
    await until(lambda: not mesh.topics.get_stats()["subscriptions"])
    for bad in (http.post("/topics/a"), http.post("/topics/%23", json=1), http.get("/topics?filter=%23/a")):
        assert (await bad).status_code == 400


async def test_streams_end_with_the_mesh_and_it_serves_again_after_a_start(http, mesh):
    async with http.stream("GET", "/topics") as stream:
        await mesh.stop()
        await stream.aread()
    assert [(await http.get(path)).status_code for path in ("/topics", "/health")] == [503, 503]
    await mesh.start()
    assert (await http.post("/topics/a", json=1)).is_success


async def test_it_can_be_mounted_but_only_on_the_meshs_loop(mesh):
    async def statuses():
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost/mesh") as http:
            asked = http.get("/health"), http.get("/metrics"), http.get("/metrics", headers=AUTHORIZED)
            return [(await each).status_code for each in asked]

    transport = httpx.ASGITransport(Starlette(routes=[Mount("/mesh", mesh.asgi_app(token=TOKEN))]))
    assert await statuses() == [200, 401, 200]
    assert await asyncio.to_thread(asyncio.run, statuses()) == [200, 401, 503]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("prefix", "root_path", "written"),
    [
        ("/a/b.c/", "", "/a/b.c/in"),
        ("/a", "/a", "/a/in"),
        *((bad, "", "/in") for bad in ("/", "a", "//evil", "/a/..", "/a?b", "/a%2f", "/a,/b", "@evil", "/a\\b")),
    ],
)
async def test_a_proxys_plain_prefix_is_in_the_urls_and_routes_nothing(mesh, prefix, root_path, written):
    async def card(method, params):
        return {"supportedInterfaces": []}

    mesh.register_agent("a", card)
    transport = httpx.ASGITransport(Starlette(routes=[Mount("/in", mesh.asgi_app(token=TOKEN))]), root_path=root_path)
    headers, url = AUTHORIZED | {"x-forwarded-prefix": prefix}, f"http://localhost{written}"
    async with httpx.AsyncClient(
        transport=transport, base_url=f"http://localhost{root_path}/in", headers=headers
    ) as http:
        read = (await http.get("/a2a/near/a/.well-known/agent-card.json")).json()
        assert read["supportedInterfaces"][0]["url"] == f"{url}/a2a/near/a"
        assert (await http.get("/metrics/?a=%23")).headers["location"] == f"{url}/metrics?a=%23"
        assert (await http.get("/a/metrics")).status_code == 404
        del http.headers["authorization"]
        assert (await http.get("/metrics", headers={"x-forwarded-prefix": "/page"})).status_code == 401


async def test_a_stream_names_its_charset(http):
    async with http.stream("GET", "/topics") as stream:
        assert stream.headers["content-type"] == "text/event-stream; charset=utf-8"


async def test_up_prints_no_token_of_the_environment(mesh, monkeypatch):
    monkeypatch.setenv("PEERCORE_HTTP_TOKEN", TOKEN)
    async with serving_http(mesh, "0", None) as printed, httpx.AsyncClient(headers=AUTHORIZED) as http:
        assert TOKEN not in str(printed)
        assert (await http.get(printed["url"] + "metrics")).status_code == 200


async def test_the_lifespan_runs_a_mesh_that_has_not_started():
    mesh, inbox, outbox = Mesh(None, create=True, listen="tcp://127.0.0.1:0"), asyncio.Queue(), asyncio.Queue()
    lifespan = asyncio.create_task(mesh.asgi_app()({"type": "lifespan"}, inbox.get, outbox.put))
    for step in ("startup", "shutdown"):
        inbox.put_nowait({"type": f"lifespan.{step}"})
        assert ((await outbox.get())["type"], mesh.running) == (f"lifespan.{step}.complete", step == "startup")
    await lifespan


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
async def test_up_prints_its_link_and_stops_quietly_with_a_stream_open(tmp_path, ending, code):
    words = "-m peercore mesh up --create --listen tcp://127.0.0.1:0 --http 127.0.0.1:0 --home"
    up = await asyncio.create_subprocess_exec(sys.executable, *words.split(), tmp_path, stdout=PIPE, stderr=PIPE)
    try:
        url, token = json.loads(await up.stdout.readline())["url"].split("#")
        async with (
            httpx.AsyncClient(headers={"authorization": f"Bearer {token}"}) as http,
            http.stream("GET", f"{url}topics") as stream,
        ):
            up.send_signal(ending)
            assert (stream.status_code, await up.communicate(), up.returncode) == (200, (b"", b""), code)
    finally:
        if up.returncode is None:
            up.kill()
            await up.wait()


@pytest.mark.integration
async def test_a_removal_ends_streams_and_calls_with_its_reason(mesh, meshes):
    async def endless(method, params):
        has_begun.set()
        await asyncio.Event().wait()

    async def slow_body():
        await has_ended.wait()
        yield json.dumps(call | {"method": "initialize"}).encode()

    has_begun, has_ended, call = asyncio.Event(), asyncio.Event(), {"jsonrpc": "2.0", "id": 1, "method": "GetTask"}
    mesh.register_agent("endless", endless)
    async with serving(await meshes.join(mesh, "gone")) as http:
        late = asyncio.create_task(http.post("/mcp", content=slow_body(), headers={"content-type": "application/json"}))
        hello = await http.post("/mcp", json=call | {"method": "initialize"})
        session = {"mcp-session-id": hello.headers["mcp-session-id"]}
        async with http.stream("GET", "/topics") as topics, http.stream("GET", "/mcp", headers=session) as news:
            calling = asyncio.create_task(http.post("/a2a/near/endless", json=call))
            await has_begun.wait()
            await mesh.remove("gone")
            assert [each["error"] async for each in events_of(topics)] == [REMOVED]
            await news.aread()
        has_ended.set()
        for response in (await calling, await late, await http.get("/topics")):
            assert REMOVED in response.json()["error"]["message"]
