"""Three hosts go through the tutorial's steps and back, one at a time and under traffic.

Sockets and files are real. The distributed registries' clock is the test's, so a run covers 50 lifetimes of an entry.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from baseline_modules import baseline
from manual_clock import ManualClock
from switching_host import BURST, Host, Stage

from peercore.services.registry import reset_global_registry

pytestmark = pytest.mark.integration

THERE = [Stage.COMPAT, Stage.RAISE_ON_LIMIT, Stage.DEFAULTS, Stage.WORKERS]
BACK = [Stage.RAISE_ON_LIMIT, Stage.COMPAT, Stage.V1_2]
IN_STEP = [(host, stage) for stage in THERE + BACK for host in range(3)]
"""Every host takes a step before any takes the next."""
ONE_AHEAD = [
    *((host, stage) for host in range(3) for stage in THERE[:2]),
    *IN_STEP[6:15],
    *((host, stage) for host in range(3) for stage in BACK[1:]),
]
"""Each host goes as far as the tutorial lets it, so that v1.2, `compat` and our defaults run side by side."""

ROUND_S = 30.03
LIFETIME_S = 120
ROUNDS_PER_STEP = 10


class Stack:
    def __init__(self, hosts: list[Host], clock: ManualClock) -> None:
        self.hosts, self.clock = hosts, clock
        self.missed: set[str] = set()
        self._restarted_at = dict.fromkeys(hosts, clock())

    async def switch(self, host: Host, stage: Stage) -> None:
        """Restart a host, while it has messages in its queue and others send to it."""
        others = [other for other in self.hosts if other is not host]
        await self.burst(host, others[0])
        await host.stop()
        for other in others:
            assert not await other.say(host.name)
        await host.start(stage)
        self._restarted_at[host] = self.clock()
        for other in others:
            await self.burst(other, host)

    async def burst(self, sender: Host, recipient: Host) -> None:
        await recipient.refill()
        before = len(recipient.inbox)
        for _ in range(BURST + 2):
            await sender.say(recipient.name)
        assert BURST <= len(recipient.inbox) - before < BURST + 2

    async def round(self) -> None:
        """Each host in turn sends its heartbeat, gossips, and writes to the agents that it finds."""
        for host in self.hosts:
            self.clock.advance(ROUND_S / 3)
            self._look_up()
            assert host.registry.update_heartbeat(host.name)
            host.registry.cleanup_expired()
            await host.registry._do_gossip_round()
            while sender := next((each for each in self.hosts if each.gossip), None):
                peer, body = sender.gossip.pop(0)
                assert await sender.send_message(peer, "gossip", body)
            waiting = (await host.queue.get_stats()).by_recipient
            for other in self.hosts:
                if other is not host and other.name in host.agents():
                    await other.refill()
                    await host.say(other.name)
                    if other.name in waiting:
                        await host.send_queued(other.name)

    def lost(self) -> set[tuple[str, str]]:
        acknowledged = {message for host in self.hosts for message in host.acknowledged}
        return acknowledged - {(host.name, text) for host in self.hosts for text in host.inbox}

    def _look_up(self) -> None:
        uptime = {host: self.clock() - since for host, since in self._restarted_at.items()}
        for host, owner in itertools.product(self.hosts, repeat=2):
            before_first_round = uptime[host] < ROUND_S + 1
            # A restarted v1.2 host sends its entry to another v1.2 host only when the old entry has expired there.
            fault_of_v1_2 = host.stage is owner.stage is Stage.V1_2 and uptime[owner] < LIFETIME_S + ROUND_S
            if owner.name not in host.agents() and not before_first_round and not fault_of_v1_2:
                self.missed.add(f"{host.name} ({host.stage.value}) missed {owner.name} ({owner.stage.value})")


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    """A clock that the baseline's distributed registry reads too."""
    clock, module = ManualClock(time.time()), baseline("distributed_registry")
    dates = SimpleNamespace(
        now=lambda zone: datetime.fromtimestamp(clock(), zone), fromisoformat=datetime.fromisoformat
    )
    monkeypatch.setattr(module, "datetime", dates)
    monkeypatch.setattr(module, "time", SimpleNamespace(time=clock))
    return clock


@pytest.fixture
async def stack(
    signs: bool, clock: ManualClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Stack]:
    monkeypatch.chdir(tmp_path)  # a router opens the registry in `data/agents`
    async with contextlib.AsyncExitStack() as cleanup:
        cleanup.callback(reset_global_registry)
        cleanup.callback(baseline("registry").reset_global_registry)
        hosts = [Host(name, tmp_path / name, clock, signs) for name in "abc"]
        for host in hosts:
            cleanup.callback(host.remove)
            cleanup.push_async_callback(host.stop)
            host.peers = {other.name: other.url for other in hosts if other is not host}
            await host.start(Stage.V1_2)
        yield Stack(hosts, clock)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("steps", "signs"), [(IN_STEP, True), (ONE_AHEAD, False)], ids=["in step, signed", "one ahead"]
)
async def test_no_message_is_lost_and_no_agent_is_missed(stack: Stack, steps: list[tuple[int, Stage]]) -> None:
    await stack.round()
    for step, (index, stage) in enumerate(steps):
        host = stack.hosts[index]
        assert host.local.register(f"guest-{step}", "Guest", host.url, [])
        registered = {agent.entity_id for agent in host.local.list_all()}
        await stack.switch(host, stage)
        assert {agent.entity_id for agent in host.local.list_all()} == registered
        for _ in range(ROUNDS_PER_STEP):
            await stack.round()
    assert {"lost": stack.lost(), "missed": stack.missed} == {"lost": set(), "missed": set()}


@pytest.mark.parametrize("signs", [False])
@pytest.mark.parametrize("caller", [Stage.V1_2, Stage.COMPAT])
async def test_dropping_raise_on_limit_too_early_loses_messages(stack: Stack, caller: Stage) -> None:
    """The reason for the tutorial's order: these callers' pools return a 429 like a result."""
    await stack.switch(stack.hosts[1], caller)
    await stack.switch(stack.hosts[0], Stage.DEFAULTS)
    for _ in range(ROUNDS_PER_STEP):
        await stack.round()
    assert {(recipient, text[0]) for recipient, text in stack.lost()} == {("a", "b"), ("a", "c")}
