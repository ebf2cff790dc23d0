"""`python -m peercore demo`: how its acts check themselves and end. CI plays it whole, so no test does."""

from __future__ import annotations

import ast
import asyncio
import io
import json
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
from demo_processes import WAIT_S, alive, children, until
from rich.console import Console

from peercore.bench.queue_disk import on_disk
from peercore.cli import main
from peercore.demo import calls, cluster, night, traffic, versus, versus_queue, view
from peercore.demo.app import BARE, BASELINE, NATIVE, running
from peercore.demo.colleague import Tally
from peercore.demo.http import Connection, Response
from peercore.demo.node import SPEED, Task
from peercore.demo.process import ProcessFailed, spawned
from peercore.demo.stage import Stage

COMMAND = [sys.executable, "-m", "peercore", "demo"]


def playing(act: str, folder: Path) -> subprocess.Popen[str]:
    """Play one act alone, in a process."""
    code = (
        "import sys; from pathlib import Path; from peercore.demo.stage import Stage; "
        f"from peercore.demo import {act}; {act}.play(Stage(Path(sys.argv[1]), print))"
    )
    return subprocess.Popen([sys.executable, "-uc", code, str(folder)], stdout=subprocess.PIPE, text=True)


@pytest.mark.extended
@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
def test_demo_leaves_no_process_behind(how):
    with subprocess.Popen(
        [*COMMAND, "abuse", "--seconds", "60"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        until(lambda: "allowed+rejected" in process.stdout.readline(), "traffic")
        (server,) = children(process.pid)
        process.send_signal(how)
        _, errors = process.communicate(timeout=WAIT_S)
    if how is signal.SIGINT:
        assert (process.returncode, errors) == (130, "Interrupted. All demo processes were stopped.\n")
    until(lambda: not alive(server), "the end of the server")


def test_the_demonstration_needs_no_other_package_than_it_asks_for():
    needed = set()
    for path in Path(calls.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                needed |= {each.name.partition(".")[0] for each in node.names}
            elif isinstance(node, ast.ImportFrom):
                needed.add((node.module or "").partition(".")[0])
    optional = {"mcp", "services"}  # used if it is there; supplied by `run`
    assert needed - sys.stdlib_module_names - optional <= {"peercore", "rich", "fastapi", "uvicorn"}


@pytest.mark.parametrize("arguments", [["--seconds", "1"], ["--seconds", "3600"], ["--nonsense"], ["team", "no"]])
def test_wrong_usage(arguments):
    with pytest.raises(SystemExit) as ended:
        main(["demo", *arguments])
    assert ended.value.code == 2


def client(**tally) -> traffic.Client:
    made = traffic.Client("c", "does", "127.0.1.1", "/message", 1.0, lambda n: "/message", tally.pop("good"))
    made.first_sent, made.first_response, made.last_sent, made.last_response = 0.0, 0.01, 10.0, 10.01
    for name, value in tally.items():
        setattr(made, name, value)
    return made


@pytest.mark.parametrize(
    ("tally", "says"),
    [
        ({"good": True, "sent": 30, "admitted": 30}, None),
        ({"good": False, "sent": 500, "admitted": 50, "refused": 450}, None),
        ({"good": True, "sent": 30, "admitted": 29, "refused": 1}, "well-behaved, but rejected"),
        ({"good": False, "sent": 50, "admitted": 50}, "never rejected"),
        ({"good": False, "sent": 500, "admitted": 60, "refused": 440}, "60 requests allowed"),
        ({"good": False, "sent": 500, "admitted": 40, "refused": 460}, "40 requests allowed"),
        ({"good": True, "sent": 1, "admitted": 1, "errors": ["request 0: status 500"]}, "status 500"),
    ],
)
def test_the_demo_checks_itself(tally, says):
    problems = client(**tally).problems()
    assert problems == [] if says is None else says in " ".join(problems)


@pytest.mark.parametrize(
    ("response", "fault"),
    [
        (Response(429, {"retry-after": "1"}), None),
        (Response(429, {}), "without a valid Retry-After"),
        (Response(429, {"retry-after": "0"}), "without a valid Retry-After"),
        (Response(500, {}), "status 500"),
    ],
)
def test_responses_are_checked(response, fault):
    one = client(good=False)
    one._count(7, response)
    assert (one.errors == []) is (fault is None)
    assert fault is None or fault in one.errors[0]


async def test_clients_come_from_their_own_addresses():
    seen = []

    async def serve(reader, writer):
        seen.append(writer.get_extra_info("peername")[0])
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    for address in ("127.0.1.1", "127.0.2.1"):
        connection = Connection(address, port)
        for _ in range(2):
            assert (await connection.get("/")).status == 204
    server.close()
    await server.wait_closed()
    assert seen == ["127.0.1.1", "127.0.1.1", "127.0.2.1", "127.0.2.1"]


@pytest.mark.slow
def test_a_server_that_dies_is_noticed(tmp_path):
    with (
        running(Stage(tmp_path, print), "native", 0, 1) as (server, _),
        pytest.raises(ProcessFailed, match="requests_per_minute"),
    ):
        until(server.check, "the end of the server")


@pytest.mark.extended
@pytest.mark.slow
def test_side_by_side(monkeypatch, tmp_path):
    monkeypatch.setattr(versus, "_ROUNDS", 1)
    monkeypatch.setattr(versus, "_ROUND_S", 0.1)
    monkeypatch.setattr(versus, "_CALLS", 20)
    steps = []
    result = versus.measure(Stage(tmp_path, steps.append))
    assert len(steps) == 3
    assert (result.refusals[NATIVE].status, result.refusals[BASELINE].status) == (429, 500)
    assert result.refusals[NATIVE].headers["retry-after"] == "1"
    assert set(result.cpu_us) == set(result.per_second) == {BARE, NATIVE, BASELINE}
    assert all(value > 0 for value in [*result.cpu_us.values(), *result.per_second.values()])
    json.dumps(result.as_dict())
    screen = Console(file=io.StringIO(), width=80)
    screen.print(view.side_by_side(result))
    assert "Retry-After" in screen.file.getvalue()
    assert "…" not in screen.file.getvalue()


# -- the act `sleep`


def a_night(**changes) -> night.Night:
    """A night on which every sender had two messages acknowledged, the killed one with a third on its way."""
    senders = night.cast()
    for one in senders:
        one.acknowledged = {f"{one.name}-{number}": number for number in range(2)}
    received = [
        {
            "id": f"{name}-{number}",
            "from": name,
            "priority": priority,
            "created_at": f"12:00:0{number}",
            "number": number,
        }
        for name, priority, count in (("alarm", 1, 2), ("tasks", 5, 3), ("news", 9, 2))
        for number in range(count)
    ]
    changes.get("alter", lambda *parts: None)(senders, received)
    return night.Night(senders, received, 0.5, changes.get("left", 0))


def swap(received, a, b):
    received[a], received[b] = received[b], received[a]


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"left": 3}, "3 messages are still pending"),
        ({"alter": lambda senders, received: received.append(received[-1])}, "received twice: news-1"),
        ({"alter": lambda senders, received: received.pop(0)}, "alarm: 1 acknowledged messages never arrived"),
        ({"alter": lambda senders, received: senders[0].acknowledged.pop("news-0")}, "news: 1 messages arrived that"),
        ({"alter": lambda senders, received: swap(received, 0, 6)}, "after"),
        ({"alter": lambda senders, received: swap(received, 2, 3)}, "after (5, '12:00:01')"),
        ({"alter": lambda senders, received: received[1].update(number=-1)}, "alarm: its messages arrived out of"),
    ],
)
def test_the_sleep_act_checks_itself(changes, says):
    problems = a_night(**changes).problems()
    assert problems == [] if says is None else says in " ".join(problems)


def test_the_morning_s_table_fits():
    screen = Console(file=io.StringIO(), width=80)
    screen.print(view.morning(a_night()))
    assert "3 to 5" in screen.file.getvalue()
    assert "…" not in screen.file.getvalue()


def test_a_process_that_fails_is_noticed(tmp_path):
    (tmp_path / "offline_queue.db").mkdir()
    with pytest.raises(ProcessFailed, match="unable to open"):
        night.play(Stage(tmp_path, print))


@pytest.mark.slow
def test_no_process_of_the_sleep_act_outlives_the_demonstration(tmp_path):
    with playing("night", tmp_path) as process:
        until(lambda: "offline" in process.stdout.readline(), "the agent's sleep")
        started = until(lambda: found if len(found := children(process.pid)) == 4 else None, "all four")
        process.kill()
    for child in started:
        until(lambda pid=child: not alive(pid), "the end of every process")


@pytest.mark.slow
def test_queues_side_by_side(monkeypatch, tmp_path):
    for name, value in {"_ROUNDS": 1, "_QUICK": 100, "_SLOW": 10, "_ALONE": 5}.items():
        monkeypatch.setattr(versus_queue, name, value)
    steps = []
    with on_disk(tmp_path, memory_allowed=True) as disk:
        result = versus_queue.measure(disk, Stage(tmp_path, steps.append))
    assert len(steps) == 2
    assert set(result.per_second) == set(result.ratio) == {100, 1}
    assert all(rate > 0 for rates in result.per_second.values() for rate in rates.values())
    json.dumps(result.as_dict())
    screen = Console(file=io.StringIO(), width=80)
    screen.print(view.queues_side_by_side(result))
    assert "1 caller" in screen.file.getvalue()
    assert "…" not in screen.file.getvalue()


@pytest.mark.integration
def test_rates_and_speedup_come_from_the_same_round(monkeypatch, tmp_path):
    nanoseconds = {"peercore": [1e6, 2e6, 4e6], "pure Python": [5e6, 20e6, 8e6]}
    monkeypatch.setattr(versus_queue, "interleave", lambda sides, rounds: nanoseconds)
    with on_disk(tmp_path, memory_allowed=True) as disk:
        result = versus_queue.measure(disk, Stage(tmp_path, print))
    assert result.per_second[1] == {NATIVE: 1000, BASELINE: 200}
    assert result.ratio[1] == 5


# -- the act `gossip`


def a_cluster(**changes) -> cluster.Cluster:
    """An act in which all went well, but for `changes`."""
    before, after = cluster.expected(), cluster.expected(without="west")
    made = {
        "before": dict.fromkeys(cluster.AGENTS, before),
        "after": dict.fromkeys(cluster.survivors(), after),
        "met_s": 0.3,
        "noticed_s": dict.fromkeys(cluster.survivors(), 2.9),
    }
    for name, change in changes.items():
        made[name] = {**made[name], **change}
    return cluster.Cluster(**made)


def test_what_the_nodes_should_list():
    assert cluster.expected()["review"] == ["nora", "sven", "willa"]
    assert cluster.expected(without="west")["paint"] == ["sven"]
    assert all(cluster.expected(without="west").values()), "every capability outlives the killed node"


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"before": {"south": {"review": ["sven"]}}}, "south did not discover all agents"),
        ({"after": {"north": cluster.expected()}}, "north does not list exactly the surviving"),
        ({"after": {"north": {**cluster.expected(without="west"), "plan": []}}}, "north does not list exactly the"),
        ({"noticed_s": {"south": 1.0}}, "south expired the agents of west after only 40 s"),
    ],
)
def test_the_gossip_act_checks_itself(changes, says):
    problems = a_cluster(**changes).problems()
    assert problems == [] if says is None else says in " ".join(problems)
    json.dumps(a_cluster(**changes).as_dict())
    assert "detected within 2.9 s (116 s of simulated time)" in a_cluster().success()


def test_the_gossip_act_s_table_fits():
    screen = Console(file=io.StringIO(), width=80)
    screen.print(view.capabilities(a_cluster()))
    assert "nora, sven, willa" in screen.file.getvalue()
    assert "…" not in screen.file.getvalue()


def test_clocks_of_the_act_agree_and_run_faster():
    early, late = (Task("n", 0, began, {}, {}) for began in (time.time() - 10, time.time()))
    assert 9 * SPEED < early.clock() - early.began < 20 * SPEED
    assert 0 <= late.clock() - late.began < 10 * SPEED


def test_a_node_that_cannot_be_asked_is_noticed():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(ProcessFailed, match=f"port {port} does not respond"):
        cluster.fetch_listing(port)


@pytest.mark.integration
def test_a_node_that_fails_is_noticed(tmp_path):
    with (
        spawned(Stage(tmp_path, print), "north", "node", "{}") as node,
        pytest.raises(ProcessFailed, match="required positional"),
    ):
        node.wait_for("ready")


# -- the act `calls`


def the_calls(called: str = "clara", **changes) -> calls.Calls:
    """An act in which all went well, but for `changes` of what anna's calls came to."""
    states = ["closed", "open", "half_open", "closed"]
    made = {"boris": Tally(900, since=900, states=["closed"]), "clara": Tally(700, 8, 250, since=200, states=states)}
    for name, change in changes.items():
        setattr(made[called], name, change)
    return calls.Calls({"anna": made})


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({}, None),
        ({"wrong": 1}, "anna calling clara: 1 responses came from the wrong agent"),
        ({"called": "boris", "failed": 2}, "anna calling boris: 2 calls failed although both were running"),
        ({"states": ["closed"]}, "never opened"),
        ({"refused": 3}, "rejected too few calls"),
        ({"since": 0}, "no responses at the end"),
        ({"states": ["closed", "open"]}, "no responses at the end"),
    ],
)
def test_the_calls_act_checks_itself(changes, says):
    problems = the_calls(**changes).problems()
    assert problems == [] if says is None else says in " ".join(problems)
    json.dumps(the_calls(**changes).as_dict())


def test_the_calls_act_s_table_fits():
    screen = Console(file=io.StringIO(), width=80)
    screen.print(view.calls(the_calls()))
    assert "anna, clara" in screen.file.getvalue()
    assert "…" not in screen.file.getvalue()
