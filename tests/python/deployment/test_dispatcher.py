"""docs/examples/dispatcher with two gateways and three agents, which are stopped and killed under a steady load.

The later tests run gateways in this process, with agents that stream, are full, refuse jobs or are broken.
"""

import asyncio
import gc
import json
import math
import os
import re
import runpy
import signal
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from aiohttp import web
from deployments import EXAMPLES, Deployment
from dispatcher_ledger import FAILURES, FULL, REFUSALS, Gateway, Model, configure, running_ledger, serve
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from waiting import SAFETY_S, until

from peercore import Identity
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig

GATEWAYS, AGENTS = ["east", "west"], ["ann", "ben", "cat"]
CLIENTS = 6
JOB = {"kind": "upper", "text": "hello"}
CHAT = {"model": "shouter", "messages": [{"role": "user", "content": "hello"}], "stream": True}
CHAT_PATH = "/v1/chat/completions"
MODEL = "model:shouter"


class Cluster(Deployment):
    """`ledger` has what each job's client was told: "reply", "error", or the gateway and id of a queued job."""

    def __init__(self, folder):
        super().__init__("dispatcher", folder)
        self.settings = configure(folder, GATEWAYS, AGENTS)
        self.client = self.enter_context(httpx.Client(timeout=SAFETY_S, trust_env=False))
        self.programs, self.ledger, self.replies = {}, {}, []

    def launch(self, *names):
        for name in names:
            if name in GATEWAYS:
                uvicorn = ["-m", "uvicorn", "gateway:app"]
                self.programs[name] = self.start(name, *uvicorn, ready="Uvicorn running on", **self.settings[name])
            else:
                self.launch_agent(name, "uvicorn upper_agent:app", ready="Uvicorn running on")

    def launch_agent(self, name, server, ready, **environment):
        command = ["as_agent.py", sys.executable, "-m", *server.split()]
        self.programs[name] = self.start(name, *command, ready=ready, **self.settings[name] | environment)

    def submit(self, text, gateway):
        job, headers = {"kind": "upper", "text": text}, {"X-Tenant": text, "Connection": "close"}
        try:
            response = self.client.post(f"{self.settings[gateway]['URL']}/jobs", json=job, headers=headers)
        except httpx.ConnectError:
            return  # it was not accepted
        except httpx.NetworkError, httpx.RemoteProtocolError:
            self.ledger[text] = "error"
            return
        if response.status_code == 502:
            self.ledger[text] = "error"
        elif "queued" in (reply := response.raise_for_status().json()):
            self.ledger[text] = gateway, reply["queued"]
        else:
            assert reply["text"] == text.upper()
            self.ledger[text] = "reply"
            self.replies.append((gateway, reply["agent"]))

    def under_load(self):
        return self.repeating(*[lambda number: self.submit(f"job {number}", GATEWAYS[number % 2])] * CLIENTS)

    def runs(self):
        return Counter(re.findall(r"\w+ runs '(.*?)'", self.logs))

    def queued(self):
        return [text for text, told in dict(self.ledger).items() if isinstance(told, tuple)]

    def outcome(self, text):
        if isinstance(told := self.ledger[text], str):
            return told
        gateway, message_id = told
        url = f"{self.settings[gateway]['URL']}/jobs/{message_id}"
        job = self.client.get(url, headers={"X-Tenant": text, "Connection": "close"}).json()
        assert job["status"] != "delivered" or job["result"]["text"] == text.upper()
        return job["status"]

    def chat(self, words, gateway):
        """Return the number of words in the streamed answer, by the agent that has sent them."""
        chat = {"model": "shouter", "messages": [{"role": "user", "content": "word " * words}]}
        response = self.client.post(self.settings[gateway]["URL"] + CHAT_PATH, json=chat, headers={"X-Tenant": "chat"})
        assert response.raise_for_status().text.endswith("data: [DONE]\n\n")
        return Counter(re.findall(r'"model": "(\w+)"', response.text))

    def until_all_serve(self):
        """Wait until each gateway has got a new reply from each agent."""
        seen = len(self.replies)
        self.until(lambda: len(set(self.replies[seen:])) == len(GATEWAYS) * len(AGENTS))

    def settle(self):
        """Wait for the queued jobs, check that every job has ended, and return the outcomes."""
        self.until(lambda: all(self.outcome(text) != "pending" for text in self.queued()))
        outcomes, runs = {text: self.outcome(text) for text in self.ledger}, self.runs()
        assert set(outcomes.values()) <= {"reply", "error", "delivered", "failed"}
        assert [text for text, end in outcomes.items() if end in ("reply", "delivered") and not runs[text]] == []
        assert runs.keys() <= outcomes.keys()
        assert "Traceback" not in self.logs
        return outcomes

    def end(self, names, number):
        programs = [self.programs[name] for name in names]
        for program in programs:
            if number == signal.SIGKILL:
                program.kill()
            else:
                os.kill(program.process_id, number)
        if number != signal.SIGKILL:
            for program in programs:
                self.until_stopped(program)

    def restart_each(self, number):
        for name, program in self.programs.items():
            self.end([name], number)
            self.until_grown(self.replies, by=10)
            program.start()
            self.until_all_serve()

    def restart_during_a_backlog(self, number):
        """End all agents until a backlog has built up, and then both gateways while they deliver it."""
        self.end(AGENTS, number)
        backlog = len(self.queued()) + 100
        self.until(lambda: len(self.queued()) >= backlog)
        for name in AGENTS:
            self.programs[name].start()
            if name == AGENTS[0]:
                self.until(lambda: not self.runs().keys().isdisjoint(self.queued()[backlog - 100 :]))
                self.end(GATEWAYS, number)
        for gateway in GATEWAYS:
            self.programs[gateway].start()
        self.until_all_serve()


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as cluster:
        yield cluster


@pytest.mark.slow
def test_one_command_runs_it_and_prints_what_the_readme_shows(tmp_path):
    shown = re.search(r"\$ python dispatcher/run.py\n(.*?)```", (EXAMPLES / "README.md").read_text(), re.S)[1]
    command = [sys.executable, EXAMPLES / "dispatcher/run.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stdout) == (0, shown)
    assert [line for line in result.stderr.splitlines() if "postponed by 5.0 s: NoAgentAvailable" not in line] == []


@pytest.mark.extended
@pytest.mark.slow
def test_the_load_is_even_and_graceful_restarts_run_no_job_twice(cluster):
    cluster.launch(*GATEWAYS, *AGENTS)
    with cluster.under_load():
        cluster.until_all_serve()
        seen = len(cluster.replies)
        cluster.until_grown(cluster.replies, by=120)
        shares = Counter(agent for _, agent in cluster.replies[seen : seen + 120])
        assert all(30 <= shares[agent] <= 50 for agent in AGENTS), shares
        cluster.restart_each(signal.SIGINT)
        cluster.restart_during_a_backlog(signal.SIGINT)
    outcomes, runs = cluster.settle(), cluster.runs()
    assert max(runs.values()) == 1
    # A server that stops closes the connections that it has not read yet. It never abandons a job that it has begun.
    assert [text for text, end in outcomes.items() if end in ("error", "failed") and runs[text]] == []
    assert Counter(outcomes.values())["delivered"] >= 90


@pytest.mark.slow
def test_kills_lose_no_job_and_repeat_only_queued_ones(cluster):
    cluster.launch(*GATEWAYS, *AGENTS)
    with cluster.under_load():
        cluster.until_all_serve()
        cluster.restart_each(signal.SIGKILL)
        cluster.restart_during_a_backlog(signal.SIGKILL)
    outcomes, runs = cluster.settle(), cluster.runs()
    assert {text for text, count in runs.items() if count > 1} <= set(cluster.queued())
    assert max(runs.values()) <= 2
    kills = 2 * len(cluster.programs)
    assert 0 < Counter(outcomes.values())["error"] <= kills * CLIENTS
    assert Counter(outcomes.values())["delivered"] >= 60


@pytest.mark.slow
def test_an_agent_finishes_its_jobs_and_streams_before_it_stops(cluster):
    def gunicorn(name, arguments, **environment):
        server = f"gunicorn --no-control-socket -b 127.0.0.1:{cluster.settings[name]['UVICORN_PORT']} {arguments}"
        cluster.launch_agent(name, server, ready="Booting worker", **environment)

    def chats_begun():
        metrics = cluster.client.get(f"{cluster.settings['east']['URL']}/metrics").text
        return sum(map(int, re.findall(r'peercore_router_(?:running_calls|calls_total){.*"model:.*} (\d+)', metrics)))

    cluster.launch(*GATEWAYS, "ann")
    gunicorn("ben", "-k uvicorn_worker.UvicornWorker upper_agent:app")
    gunicorn("cat", "-k sync one_job_agent:app", KINDS="", PYTHONPATH=str(Path(__file__).parent))
    cluster.until(lambda: all(f"PUT /agents/{name}" in cluster.programs["east"].log for name in AGENTS))
    with cluster.under_load(), ThreadPoolExecutor(24) as threads:
        cluster.until(lambda: len(set(cluster.replies)) == 4)  # from both gateways, at ann and ben
        streams = [threads.submit(cluster.chat, 100, "east") for _ in range(24)]  # about 5 s of work for each agent
        cluster.until(lambda: chats_begun() == 24)
        cluster.end(AGENTS, signal.SIGTERM)
    answers = [stream.result() for stream in streams]
    assert [answer.total() for answer in answers] == [100] * 24
    assert {name for answer in answers for name in answer} == set(AGENTS)
    assert "error" not in cluster.ledger.values()
    assert cluster.runs() == {text: 1 for text, told in cluster.ledger.items() if told == "reply"}
    assert all(f"DELETE /agents/{name}" in cluster.programs["east"].log for name in AGENTS)
    assert "Traceback" not in cluster.logs


@pytest.mark.integration
def test_an_agent_whose_server_exits_fails(tmp_path):
    environment = os.environ | configure(tmp_path, [], ["ann"])["ann"]
    command = [sys.executable, EXAMPLES / "dispatcher/as_agent.py", sys.executable, "-c", "exit(3)"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=SAFETY_S, check=False)
    assert (result.returncode, result.stderr) == (1, "the server has exited with status 3\n")


@pytest.mark.integration
def test_an_agent_sends_no_heartbeat_while_its_server_does_not_respond(tmp_path, monkeypatch):
    for name, value in configure(tmp_path, [], ["ann"])["ann"].items():
        monkeypatch.setenv(name, value)
    stay_registered = runpy.run_path(str(EXAMPLES / "dispatcher/as_agent.py"))["stay_registered"]
    agent, responses, methods = stay_registered.__globals__, [False, True, False, False, True], []

    def server_responds():
        if not responses:  # the server hangs, and then a signal arrives
            agent["events"].put("stop")
            threading.Event().wait()
        return responses.pop(0)

    agent.update(server_responds=server_responds, tell_a_gateway=lambda each, _: methods.append(each), HEARTBEAT_S=0)
    stay_registered(SimpleNamespace(poll=lambda: None))
    assert methods == ["PUT", "PUT"]


@pytest.fixture
def settings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return configure(tmp_path, GATEWAYS, [])


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
async def gateway(settings, stack):
    return await stack.enter_async_context(Gateway(settings["east"]).serving())


@pytest.fixture
async def ledger(settings):
    async with running_ledger(Gateway(settings["east"]).module) as ledger:
        yield ledger


@pytest.fixture
def without_collector():
    gc.disable()
    yield
    gc.enable()


def replying(reply, status=200):
    async def handle(request):
        return web.json_response(reply, status=status)

    return handle


async def echo(request):
    return web.json_response({"body": await request.json(), "traceparent": request.headers.get("traceparent")})


async def open_chat(gateway, stack):
    """Send a chat on a connection that reads only when the test does."""
    reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
    stack.callback(lambda: writer.transport.abort())  # keeps the writer, whose end would close the connection
    body = json.dumps(CHAT)
    headers = f"Host: gateway\r\nX-Tenant: acme\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    writer.write(f"POST {CHAT_PATH} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
    return reader, writer


async def until_ended(gateway, job_id):
    async with asyncio.timeout(SAFETY_S):
        while (job := (await gateway.client.get(f"/jobs/{job_id}")).json())["status"] == "pending":
            await asyncio.sleep(0.02)
    return job


@pytest.mark.integration
@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("sends", ["nothing", "headers", "a length", "a token", "a flood"])
async def test_a_client_that_leaves_stops_the_agents_work(gateway, stack, sends, caplog):
    model = Model(sends)
    await gateway.register("model", await serve(stack, model.serve))
    reader, writer = await open_chat(gateway, stack)
    await until(lambda: model.running)
    if sends not in ("nothing", "a length"):  # a reply with a length is forwarded whole
        assert b"content-type: text/event-stream" in await reader.readuntil(b"\r\n\r\n")
    if sends == "a token":
        await reader.readuntil(b"data: token")
    await model.until_blocked()
    writer.transport.abort()
    await until(lambda: not model.running)
    await gateway.until_metric("peercore_router_calls_total", 1, MODEL, "cancelled")
    assert [record for record in caplog.records if record.exc_info] == []


@pytest.mark.integration
@pytest.mark.usefixtures("without_collector")
async def test_a_chat_whose_client_leaves_the_line_reaches_no_agent(gateway, stack):
    model = Model("a token")
    await gateway.register("model", await serve(stack, model.serve))
    running = [await open_chat(gateway, stack) for _ in range(10)]
    await until(lambda: model.running == 10)
    _, waiting = await open_chat(gateway, stack)
    await gateway.until_metric("peercore_router_waiting_calls", 1, MODEL)
    waiting.close()
    await gateway.until_metric("peercore_router_calls_total", 1, MODEL, "cancelled")
    for _, writer in running:
        writer.close()
    await gateway.until_metric("peercore_router_calls_total", 11, MODEL, "cancelled")
    await until(lambda: not model.running)
    assert model.started == 10


@pytest.mark.integration
async def test_a_stream_that_breaks_does_not_look_complete(gateway, stack):
    async def crash(request):
        await (response := web.StreamResponse()).prepare(request)
        await has_begun.wait()
        request.transport.abort()
        return response

    has_begun = asyncio.Event()
    await gateway.register("model", await serve(stack, crash))
    async with gateway.client.stream("POST", CHAT_PATH, json=CHAT) as response:
        has_begun.set()
        with pytest.raises(httpx.RemoteProtocolError):
            await response.aread()
    await gateway.until_metric("peercore_router_calls_total", 1, MODEL, "failed")


@pytest.mark.integration
async def test_a_conversation_stays_at_one_agent_from_both_gateways(gateway, settings, stack):
    west = await stack.enter_async_context(Gateway(settings["west"]).serving())
    for name in AGENTS:
        await gateway.register(name, await serve(stack, replying(name)))
    await until(lambda: len(west.module.registry.find_by_capability(MODEL)) == len(AGENTS))

    async def agents_of(key):
        chat = CHAT | {"prompt_cache_key": key}
        return {(await each.client.post(CHAT_PATH, json=chat)).json() for each in (gateway, west) * 2}

    chosen = [await agents_of(f"conversation {number}") for number in range(12)]
    assert [len(agents) for agents in chosen] == [1] * 12
    assert set.union(*chosen) == set(AGENTS)


@pytest.mark.integration
@pytest.mark.parametrize("path", [CHAT_PATH, "/v1/embeddings"])
async def test_a_request_arrives_unchanged_and_passes_an_agent_that_is_loading(gateway, stack, path):
    async def mirror(request):
        return web.Response(body=b"%b %b" % (request.path.encode(), await request.read()), content_type="text/odd")

    await gateway.register("loading", await serve(stack, replying("Loading model", 503)))
    await gateway.register("ready", await serve(stack, mirror))
    body = '{ "input" : ["я", "\\u044f", 1.50],\n"model":"shouter"}'.encode()
    for _ in range(2):  # idle agents take turns
        response = await gateway.client.post(path, content=body)
        assert response.content == b"%b %b" % (path.encode(), body)
        assert response.headers["Content-Type"].startswith("text/odd")


@pytest.mark.integration
async def test_only_models_are_listed_and_called(gateway, stack):
    await gateway.register("ann", await serve(stack, replying("ann")), ["llama3:8b", "shouter"])
    await gateway.register("ben", await serve(stack, replying("ben")), ["embedder", "shouter"])
    listed = (await gateway.client.get("/v1/models")).json()["data"]
    assert [model["id"] for model in listed] == ["embedder", "llama3:8b", "shouter"]
    assert (await gateway.client.post(CHAT_PATH, json={"model": "llama3:8b"})).json() == "ann"
    gateway.cluster.heartbeats_due_at = 0
    for name in "shuoter", "upper", "slots:10", "":
        response = await gateway.client.post(CHAT_PATH, json={"model": name})
        assert (response.status_code, response.json()) == (404, {"error": {"message": "no agent has this model"}})
    for body in b"", b"[]", b"{}", b'{"model": 1}', b'{"model": "shouter"', b'{"model": "\xff"}':
        assert (await gateway.client.post(CHAT_PATH, content=body)).status_code == 400
    assert gateway.module.router._call_figures()["calls"].keys() == {"model:llama3:8b"}
    del gateway.client.headers["X-Tenant"]
    assert "X-Tenant: Field required" in (await gateway.client.post(CHAT_PATH, json=CHAT)).json()["error"]["message"]


@pytest.mark.integration
async def test_a_chat_survives_a_restart_of_the_gateway_or_of_its_only_agent(gateway, stack):
    url = await serve(stack, replying("done"))
    gateway.cluster.heartbeats_due_at = math.inf
    chat = asyncio.create_task(gateway.client.post(CHAT_PATH, json=CHAT))
    assert not (await asyncio.wait([chat], timeout=0.3))[0]
    await gateway.register("ann", url, ["shouter", "unused"])
    assert (await chat).status_code == 200
    gateway.cluster.heartbeats_due_at = 0
    await gateway.client.delete("/agents/ann", headers=gateway.as_agent)
    chat = asyncio.create_task(gateway.client.post(CHAT_PATH, json={"model": "unused"}))
    await gateway.until_metric("peercore_router_waiting_calls", 1, "(other)")
    await gateway.register("ann", url, ["unused"])
    assert (await chat).status_code == 200


@pytest.mark.integration
@pytest.mark.parametrize(("status", "priority"), [(400, 0), (404, 8), (500, 8)])
async def test_only_an_agents_error_demotes_a_tenant(gateway, stack, status, priority):
    await gateway.register("ann", await serve(stack, replying("no", status)))
    await gateway.client.post(CHAT_PATH, json=CHAT)
    with gateway.module.fair_priority("acme") as given:
        assert given == priority


@pytest.mark.integration
async def test_a_tenant_over_its_limit_is_told_when_to_return(gateway, stack):
    await gateway.register("ann", await serve(stack, replying("done")))
    gateway.module.limiter.set_config("acme", RateLimitConfig(requests_per_minute=2, burst_size=1))
    assert (await gateway.client.post(CHAT_PATH, json=CHAT)).status_code == 200
    for response in await gateway.client.post(CHAT_PATH, json=CHAT), await gateway.client.post("/jobs", json=JOB):
        assert response.status_code == 429
        assert 0 < int(response.headers["Retry-After"]) <= 30
    assert (await gateway.client.post(CHAT_PATH, json=CHAT, headers={"X-Tenant": "other"})).status_code == 200


@pytest.mark.integration
async def test_an_agent_gets_as_many_chats_as_it_has_slots(gateway, stack):
    large, small = Model("a token"), Model("a token")
    await gateway.register("large", await serve(stack, large.serve), slots=12)
    await gateway.register("small", await serve(stack, small.serve), slots=1)
    for _ in range(14):
        await open_chat(gateway, stack)
    await gateway.until_metric("peercore_router_waiting_calls", 1, MODEL)
    await until(lambda: (large.running, small.running) == (12, 1))


@pytest.mark.integration
async def test_failures_get_a_status_and_show_in_the_health_check(gateway, stack):
    assert (await gateway.client.get("/health")).json() == {"status": "healthy"}
    await gateway.register("model", "http://127.0.0.1:1")
    assert (await gateway.client.post(CHAT_PATH, json=CHAT)).status_code == 503
    assert (await gateway.client.get("/health")).json() == {"status": "degraded"}

    await gateway.register("model", await serve(stack, replying({"error": "too long"}, 400)))
    response = await gateway.client.post(CHAT_PATH, json=CHAT)
    assert (response.status_code, response.json()) == (400, {"error": "too long"})
    assert response.headers["Content-Type"].startswith("application/json")

    await gateway.register("model", await serve(stack, replying("a secret", 500)))
    for response in await gateway.client.post(CHAT_PATH, json=CHAT), await gateway.client.post("/jobs", json=JOB):
        assert (response.status_code, response.headers["X-Should-Retry"]) == (502, "false")
        assert "secret" not in response.text


async def queue_jobs(gateway, tenant, count):
    """Queue jobs at a gateway that does not run yet, and return their ids."""
    job = gateway.module.Job(kind="upper", text=tenant)
    return [(await gateway.module.submit(job, tenant))["queued"] for _ in range(count)]


@pytest.mark.integration
async def test_only_its_tenant_sees_a_jobs_result_which_survives_a_restart(settings, stack):
    first = Gateway(settings["east"])
    [job_id] = await queue_jobs(first, "acme", 1)
    await first.module.registry.register_local("ann", "ann", await serve(stack, replying("HELLO")), ["upper"])
    async with first.serving():
        await until_ended(first, job_id)
    async with Gateway(settings["east"]).serving() as second:
        assert await until_ended(second, job_id) == {"status": "delivered", "result": "HELLO"}
        foreign = await second.client.get(f"/jobs/{job_id}", headers={"X-Tenant": "other"})
        unknown = await second.client.get("/jobs/unknown")
        assert (foreign.status_code, foreign.text) == (404, unknown.text)


@pytest.mark.integration
async def test_new_results_replace_the_oldest(settings, stack, monkeypatch):
    def smaller(path, **options):  # by a factor of 1,024
        return PersistentOfflineQueue(path, **{k: v >> 10 if k == "max_bytes" else v for k, v in options.items()})

    monkeypatch.setattr("peercore.services.persistent_offline_queue.PersistentOfflineQueue", smaller)
    gateway = Gateway(settings["east"])
    ids = await queue_jobs(gateway, "acme", 10)
    await gateway.module.registry.register_local("ann", "ann", await serve(stack, replying("x" * 300_000)), ["upper"])
    async with gateway.serving():
        jobs = [await until_ended(gateway, job_id) for job_id in ids]
        assert {job["status"] for job in jobs} == {"delivered"}
        assert (await gateway.module.results.get_stats()).total_messages == 3


@pytest.mark.integration
async def test_a_job_that_runs_again_keeps_its_first_result(gateway, stack):
    job_id = (await gateway.client.post("/jobs", json=JOB)).json()["queued"]
    for reply in "first", "second":
        await gateway.register("ann", await serve(stack, replying(reply)))
        assert await gateway.module.run_queued(await gateway.module.queue.find(job_id))
    assert (await gateway.client.get(f"/jobs/{job_id}")).json()["result"] == "first"


@pytest.mark.integration
async def test_a_trace_continues_through_the_queue_and_a_restart(settings, stack, monkeypatch):
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider(shutdown_on_exit=False))
    trace_id = "0af7651916cd43dd8448eb211c80319c"
    async with Gateway(settings["east"]).serving() as first:
        headers = {"traceparent": f"00-{trace_id}-b7ad6b7169203331-01"}
        job_id = (await first.client.post("/jobs", json=JOB, headers=headers)).json()["queued"]
    async with Gateway(settings["east"]).serving() as second:
        await second.register("ann", await serve(stack, echo))
        await second.module.queue.mark_peer_online("upper/acme")  # ends the postponement
        seen = (await until_ended(second, job_id))["result"]
    assert seen["body"] == JOB
    assert seen["traceparent"].split("-")[1] == trace_id


@pytest.mark.integration
async def test_a_tenant_does_not_wait_behind_anothers_backlog(settings, stack):
    gateway, started = Gateway(settings["east"]), []

    async def work(request):
        started.append((await request.json())["text"])
        await asyncio.sleep(0.05)
        return web.json_response("done")

    await queue_jobs(gateway, "large", 49)
    await queue_jobs(gateway, "small", 1)
    await gateway.module.registry.register_local("ann", "ann", await serve(stack, work), ["upper"])
    async with gateway.serving():
        await until(lambda: "small" in started)
    assert started.index("small") < 32


@pytest.mark.integration
@pytest.mark.parametrize("authorization", [None, "Bearer", "Bearer wrong", "Bearer é".encode("latin-1")])
async def test_only_the_token_lets_an_agent_register_or_leave(gateway, authorization):
    await gateway.register("ann", "http://127.0.0.1:1/run")
    headers = {"Authorization": authorization} if authorization else {}
    entry = {"url": "http://127.0.0.1:2/run", "models": ["shouter"], "slots": 1}
    assert (await gateway.client.put("/agents/ann", json=entry, headers=headers)).status_code == 401
    assert (await gateway.client.delete("/agents/ann", headers=headers)).status_code == 401
    assert gateway.module.registry.get_entry("ann").endpoint == "http://127.0.0.1:1/run"


@pytest.mark.integration
async def test_an_agent_registers_beats_and_leaves_at_any_gateway(gateway, settings, stack):
    east, west = gateway, await stack.enter_async_context(Gateway(settings["west"]).serving())
    registries = [each.module.registry for each in (east, west)]

    async def until_both_list(*names):
        await until(lambda: all(providers(registry) == set(names) for registry in registries))

    def providers(registry):
        return {entry.entity_id for entry in registry.find_by_capability("upper")}

    await east.register("ann", "http://127.0.0.1:1/run")
    await until_both_list("ann")
    registered_at = registries[0].get_entry("ann").last_heartbeat
    await west.register("ann", "http://127.0.0.1:1/run")
    await until(lambda: all(registry.get_entry("ann").last_heartbeat > registered_at for registry in registries))
    assert (await east.client.delete("/agents/ann", headers=east.as_agent)).status_code == 204
    await until_both_list()
    await west.register("ann", "http://127.0.0.1:2/run")
    await until_both_list("ann")

    # An agent can also leave at a gateway that has not heard of its last heartbeat yet, or of the agent.
    for name in "ann", "ben", "cat":
        await west.register(name, "http://127.0.0.1:2/run")
    for name in "ann", "ben":
        await east.client.delete(f"/agents/{name}", headers=east.as_agent)
    await until_both_list("cat")


@pytest.mark.integration
@pytest.mark.parametrize("lacks", ["the network key", "the registry key"])
async def test_a_strangers_gateway_cannot_register_an_agent(gateway, settings, stack, lacks, tmp_path):
    Identity.create().save(tmp_path / "other.pem")
    wrong = {"NETWORK_KEY": "00" * 32} if lacks == "the network key" else {"REGISTRY_KEY_FILE": "other.pem"}
    stranger = await stack.enter_async_context(Gateway(settings["west"] | wrong).serving())
    await stranger.register("eve", "http://127.0.0.1:1/run")
    if lacks == "the network key":
        with pytest.raises(ConnectionError):
            await stranger.module.node.dial(settings["east"]["GOSSIP_ADDRESS"], gateway.module.node.peer_id)
    else:
        await until(lambda: any(gateway.module.registry.get_stats()["rejected"].values()))
    assert gateway.module.registry.get_all_entries() == []


@pytest.mark.integration
@pytest.mark.parametrize("kind", [FULL, *REFUSALS])
async def test_jobs_that_find_no_room_are_queued_and_run_once(ledger, kind):
    await ledger.add_agents(kind, kind)
    ledger.submit(12)
    await ledger.until_full()
    assert all(len(agent.runs) == agent.slots for agent in ledger.agents)
    if kind in REFUSALS:
        await until(lambda: all(agent.refusals for agent in ledger.agents))
    outcomes = Counter((await ledger.settle()).values())
    assert outcomes.keys() <= {"reply", "delivered"}
    assert outcomes["delivered"] >= 12 - sum(agent.slots for agent in ledger.agents)


@pytest.mark.integration
@pytest.mark.parametrize("kind", [FULL, *REFUSALS])
async def test_cancelled_callers_lose_no_slot_and_repeat_no_job(ledger, kind):
    await ledger.add_agents(kind, kind)
    slots = sum(agent.slots for agent in ledger.agents)
    started = ledger.submit(slots)
    await ledger.until_full()
    waiting = ledger.submit(4)
    await asyncio.sleep(0)  # each call has now joined the line, or begun a send that will be refused
    # Each slot is freed while the calls at the head of the line are being cancelled.
    cancelled = [text for text in [*started, *waiting[:2]] if ledger.callers[text].cancel()]
    outcomes = await ledger.settle()
    assert {outcomes[text] for text in cancelled} == {"cancelled"}
    assert {outcomes[text] for text in waiting[2:]} <= {"reply", "delivered"}
    if kind == FULL:
        assert ledger.runs().keys().isdisjoint(waiting[:2])

    ledger.may_finish.clear()
    ledger.submit(slots)
    await ledger.until_full()
    await ledger.settle()


@pytest.mark.integration
@pytest.mark.parametrize("broken", FAILURES)
async def test_a_broken_agents_jobs_fail_and_are_not_sent_again(ledger, broken):
    await ledger.add_agents(FULL, *REFUSALS, broken)
    ledger.submit(30)
    await ledger.until_full()
    # The other agents are full, so a new broken agent gets jobs from the queue.
    await ledger.add_agents(broken)
    await until(lambda: ledger.agents[-1].runs)
    assert set((await ledger.settle()).values()) == {"reply", "delivered", "error", "failed"}
