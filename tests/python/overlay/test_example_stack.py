"""The example stack passes its own tests on v1.2's services and on ours; nothing in it knows of peercore."""

import asyncio
import json
import shutil
import socket
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest
from node_pairs import identity, serving
from stack_process import BASELINE, STACK, copy_stack, python

from peercore import Node
from peercore.cli import usage
from peercore.cli.differences import RETRY_AFTER
from peercore.overlay import catalog
from tests.servers.scripted import ScriptedServer, forever, json_answer, request, send

pytestmark = pytest.mark.integration

HERE = Path(__file__).parent
SWITCH = ("-m", "peercore", "run", "--module", "all", "--module", "message_queue")
USED_SERVICES = (
    *("rate_limiter", "persistent_offline_queue", "registry", "distributed_registry", "entry_validator"),
    *("connection_pool", "message_router", "multi_hop_router", "message_queue"),
)
V12_SENDING = """

async def send_message(self, *arguments, **options):
    raise TypeError("as in v1.2")

PeerService.send_message = send_message
"""
COUNTING_PYTHON = """

from connection_pool import PooledConnectionManager
from message_router import MessageRouter

in_python = []

def count_calls(owner, name):
    method = getattr(owner, name)

    def counted(*arguments, **keywords):
        in_python.append(name)
        return method(*arguments, **keywords)

    setattr(owner, name, counted)

for owner, names in (PooledConnectionManager, ("_perform", "_continue")), (MessageRouter, ("_deliver",)):
    for name in dir(owner):
        if name.startswith(names):
            count_calls(owner, name)

@app.get("/in_python")
async def report():
    return {"compat": app.state.agent.pool._options.compat, "calls": in_python}
"""


class Run(NamedTuple):
    """What the stack's tests came to, and import name -> name of the module that it gave."""

    outcomes: dict[str, str]
    modules: dict[str, str]


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The stack with all of v1.2, and the package that v1.2 signs with."""
    found = copy_stack(tmp_path_factory.mktemp("example"))
    shutil.copy(BASELINE / "rate_limiter.py", found / "services")
    shutil.copy(HERE.parents[1] / "parity" / "support" / "ed25519_package.py", found / "ed25519.py")
    shutil.copy(HERE / "stack_report.py", found)
    return found


@pytest.fixture(scope="module")
def runs(stack: Path) -> list[Run]:
    """The plain run and the switched one."""

    def run(*start: str) -> Run:
        report = stack / f"report{len(start)}.json"
        environ = {
            "STACK_REPORT": str(report),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "ASAN_OPTIONS": "detect_leaks=0",  # FastAPI's compiled parts leak
        }
        options = ("-q", "-p", "stack_report", "-p", "no:cacheprovider", "--rootdir=.", "tests")
        done = python(*start, "-m", "pytest", *options, cwd=stack, environ=environ)
        assert done.returncode == 0, done.stdout + done.stderr
        return Run(**json.loads(report.read_text()))

    with ThreadPoolExecutor() as both:
        return [each.result() for each in (both.submit(run), both.submit(run, *SWITCH))]


@pytest.mark.slow
def test_both_runs_pass_the_same_tests(runs: list[Run]) -> None:
    plain, switched = runs
    assert plain.outcomes == switched.outcomes
    assert set(plain.outcomes.values()) == {"passed"}
    assert len(plain.outcomes) >= 19


@pytest.mark.parametrize("name", USED_SERVICES)
@pytest.mark.slow
def test_each_service_was_v1_2s_and_then_ours(runs: list[Run], name: str) -> None:
    spellings = [each for each in (name, f"services.{name}") if each in runs[0].modules]
    assert spellings
    plain, switched = ([run.modules[each] for each in spellings] for run in runs)
    assert plain == (["peer_service"] if name in catalog.GRAFTS else spellings)
    assert switched == [f"peercore.services.{name}"] * len(spellings)


@pytest.mark.slow
def test_both_spellings_are_used(runs: list[Run]) -> None:
    assert {"rate_limiter", "services.rate_limiter"} <= runs[0].modules.keys()


@asynccontextmanager
async def served(stack: Path, *start: str) -> AsyncIterator[tuple[str, httpx.AsyncClient]]:
    """Serve the stack with uvicorn, and yield its URL and a client for it."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        program = ("-m", "uvicorn", "services.api_server:app", "--fd", str(fd), "--log-level", "error")
        server = await asyncio.create_subprocess_exec(sys.executable, *start, *program, cwd=stack, pass_fds=[fd])
    try:
        async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as client:
            yield url, client
    finally:
        server.terminate()
        await server.wait()


async def test_the_readmes_command_sends_on_the_native_paths_of_the_router_and_the_pool(tmp_path: Path) -> None:
    stack = copy_stack(tmp_path)
    with (stack / "services/api_server.py").open("a") as source:
        source.write(COUNTING_PYTHON)
    async with served(stack, "-m", "peercore", "run", "--compat", "v1.2") as (_, client):
        with ScriptedServer([forever(request(), send(json_answer(b'{"status": "received"}')))]) as bob:
            await client.put("/peers/bob", json={"url": bob.url})
            await client.post("/register", json={"id": "bob", "name": "Bob", "url": bob.url, "can": ["add"]})
            for how in {"strategy": "direct", "target": "bob"}, {"strategy": "anycast", "capability": "add"}:
                assert (await client.post("/send", json={"message": {}, **how})).json()["to"] == ["bob"]
            assert len(bob.requests) == 2
        assert (await client.get("/in_python")).json() == {"compat": "v1.2", "calls": []}
        await client.post("/send", json={"message": {}, "strategy": "direct", "target": "bob"})
        assert "_continue" in (await client.get("/in_python")).json()["calls"]  # Bob has gone


async def test_an_unchanged_stack_registers_limits_and_exchanges_messages_with_a_node(tmp_path: Path) -> None:
    stack = copy_stack(tmp_path)
    with (stack / "services/peer_service.py").open("a") as source:
        source.write(V12_SENDING)
    async with (
        served(stack, *SWITCH, "--module", "peer_messaging") as (url, client),
        Node(identity(1), None) as node,
        serving(node.asgi_app()) as node_url,
    ):
        assert "peercore" in (await client.get("/health")).json()["limiter"]
        agent = {"id": node.peer_id, "name": "Adder", "url": node_url, "can": ["add"]}
        assert (await client.post("/register", json=agent)).json() is True
        assert list((await client.get("/agents?capability=add")).json()) == [node.peer_id]
        assert [(await client.post("/auth")).status_code for _ in range(6)] == [200] * 5 + [429]

        got = []
        node.on("task", got.append)
        await client.put(f"/peers/{node.peer_id}", json={"url": node_url})
        order = {"message": {"sum": [1, 2]}, "strategy": "anycast", "capability": "add"}
        assert (await client.post("/send", json=order)).json()["to"] == [node.peer_id]
        assert [(each.sender, each.payload["sum"]) for each in got] == [("agent", [1, 2])]

        node.add_peer("agent", url)
        assert await node.send("agent", "task", {"result": 3})
        assert (await client.get("/inbox")).json() == [{"from": node.peer_id, "result": 3}]


@pytest.mark.slow
def test_the_doctor_finds_nothing_missing(stack: Path) -> None:
    fits, warnings = usage.examine(stack, catalog.modules_in(str(stack / "services")))
    assert {name: fit.missing for name, fit in fits.items()} == {
        name: [] for name in (*catalog.SERVICES, "message_queue")
    }
    assert warnings == [f"{RETRY_AFTER} (services/api_server.py:50)"]  # which rounds it, and so is right with both


def test_the_stack_knows_nothing_of_peercore() -> None:
    sources = list(STACK.rglob("*.py"))
    assert sources
    assert [path for path in sources if "peercore" in path.read_text(encoding="utf-8")] == []
