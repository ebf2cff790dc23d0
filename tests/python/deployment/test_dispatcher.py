"""docs/examples/dispatcher with two gateways and three agents, which are stopped and killed under a steady load.

The last tests run one gateway in this process, with agents that are full, refuse jobs or are broken.
"""

import asyncio
import re
import runpy
import signal
import subprocess
import sys
from collections import Counter

import httpx
import pytest
from deployments import EXAMPLES, Deployment
from dispatcher_ledger import FAILURES, FULL, REFUSALS, running_gateway
from waiting import SAFETY_S, until

from benchmarks.servers import free_port

GATEWAYS, AGENTS = ["east", "west"], ["ann", "ben", "cat"]
CLIENTS = 6


class Cluster(Deployment):
    """`ledger` has what each job's client was told: "reply", "error", or the gateway and id of a queued job."""

    def __init__(self, folder):
        super().__init__("dispatcher", folder)
        configure = runpy.run_path(str(EXAMPLES / "dispatcher/run.py"))["configure"]
        self.settings = configure(folder, GATEWAYS, AGENTS, [free_port() for _ in range(10)])
        self.client = self.enter_context(httpx.Client(timeout=SAFETY_S, trust_env=False))
        self.programs, self.ledger, self.replies = {}, {}, []

    def launch(self, *names, **environment):
        for name in names:
            uvicorn = ["-m", "uvicorn", "gateway:app" if name in GATEWAYS else "upper_agent:app", "--no-access-log"]
            settings = self.settings[name] | environment
            self.programs[name] = self.start(name, *uvicorn, ready="Uvicorn running on", **settings)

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
        return self.client.get(url, headers={"Connection": "close"}).json()["status"]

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

    def end(self, name, number):
        if number == signal.SIGKILL:
            self.programs[name].kill()
        else:
            self.stop(self.programs[name], number)

    def restart_each(self, number):
        for name, program in self.programs.items():
            self.end(name, number)
            self.until_grown(self.replies, by=10)
            program.start()
            self.until_all_serve()

    def restart_during_a_backlog(self, number):
        """End all agents until a backlog has built up, and then both gateways while they deliver it."""
        for name in AGENTS:
            self.end(name, number)
        backlog = len(self.queued()) + 100
        self.until(lambda: len(self.queued()) >= backlog)
        for name in AGENTS:
            self.programs[name].start()
            if name == AGENTS[0]:
                self.until(lambda: not self.runs().keys().isdisjoint(self.queued()[backlog - 100 :]))
                for gateway in GATEWAYS:
                    self.end(gateway, number)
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
@pytest.mark.parametrize("lacks", ["the network key", "a trusted key"])
def test_a_stranger_gets_no_jobs(cluster, lacks):
    ann_key, *other_keys = cluster.settings["ann"]["TRUSTED_KEYS"].split()
    if lacks == "the network key":
        cluster.launch("east")
        cluster.launch("ann", NETWORK_KEY="00" * 32)
    else:
        cluster.launch("east", TRUSTED_KEYS=" ".join(other_keys))
        cluster.launch("ann", TRUSTED_KEYS=ann_key)
    cluster.launch("ben")
    with cluster.repeating(lambda number: cluster.submit(f"job {number}", "east")):
        cluster.until_grown(cluster.replies, by=8)
    assert set(cluster.replies) == {("east", "ben")}


@pytest.fixture
async def ledger(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with running_gateway() as ledger:
        yield ledger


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
